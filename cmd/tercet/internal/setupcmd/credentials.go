package setupcmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
)

// A refusal is a secret of the directory that the cluster does not accept. It was revoked since, or a restore has brought
// back its predecessor.
type refusal struct {
	file string
	// commands make the cluster accept it, in place of any predecessor.
	commands []string
}

// tryCredentials returns the directory's secrets that the cluster refuses. It skips those that have been moved away.
func (c *cluster) tryCredentials(ctx context.Context, contextName string) (refused []refusal, err error) {
	tokens, err := c.client.Tokens(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range []struct{ name, file, scope string }{
		{"app", clusterdir.AppToken, "publish,receive"}, {"monitor", clusterdir.MonitorToken, "monitor"},
	} {
		if !c.dir.Has(t.file) || !c.refusesToken(ctx, t.file) {
			continue
		}
		r := refusal{file: t.file}
		for _, stored := range tokens.Tokens {
			if stored.Name == t.name {
				r.commands = append(r.commands, shell.Command("tercet token revoke %s --context %s", t.name, contextName))
			}
		}
		r.commands = append(r.commands, shell.Command("tercet token create %s --scope %s --value-file %s --context %s",
			t.name, t.scope, c.dir.Path(t.file), contextName))
		refused = append(refused, r)
	}
	if c.dir.Valkey && c.refusesPassword(ctx) {
		refused = append(refused, refusal{clusterdir.ValkeyPassword, []string{shell.Command(
			"tercet user set --context %s --password-file %s -- default on '~*' '&*' +@all", contextName, c.dir.Path(clusterdir.ValkeyPassword),
		)}})
	}
	return refused, nil
}

func (c *cluster) refusesToken(ctx context.Context, file string) bool {
	rejected, err := c.rejectsToken(ctx, c.dir, c.dir.Nodes, file)
	return rejected || err != nil
}

// rejectsToken reports whether the nodes say that the token in a file of the directory is invalid. It fails if the file
// holds no token.
func (a *app) rejectsToken(ctx context.Context, d *clusterdir.Dir, nodes bundle.Nodes, file string) (bool, error) {
	holder, err := a.ConnectAside(nodes.URLs(), d.Path(file), d.CAFile())
	if err != nil {
		return false, err
	}
	defer holder.Close()
	_, err = holder.Cluster(ctx)
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Status == http.StatusUnauthorized, nil
}

// refusesPassword compares hashes, because the operator's machine need not reach the Valkey port.
func (c *cluster) refusesPassword(ctx context.Context) bool {
	password, err := c.dir.Secret(clusterdir.ValkeyPassword)
	if err != nil {
		return false
	}
	user, err := c.client.User(ctx, "default")
	hash := fmt.Sprintf("#%x", sha256.Sum256([]byte(password)))
	return err == nil && (!slices.Contains(user.Rules, hash) || slices.Contains(user.Rules, "off"))
}
