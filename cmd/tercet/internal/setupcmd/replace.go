package setupcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/server/doctor"
	"tercet.dev/tercet/server/wire"
)

// joinSeconds is how long a replacement's bundle is valid, like the invitation to its node.
const joinSeconds = 24 * 60 * 60

// extendReplace adds --dir to `tercet cluster replace`.
func (a *app) extendReplace(cmd *cobra.Command) {
	var dir, host string
	var own ownCertificates
	cmd.Flags().StringVar(&dir, "dir", "", "`directory` of 'tercet cluster init': use its cluster, and write a bundle for the new node")
	cmd.Flags().StringVar(&host, "host", "", "with --dir: DNS name or IP `address` of the new node (default: the old one's)")
	own.register(cmd.Flags())
	given := func(flags ...string) bool {
		return slices.ContainsFunc(flags, func(flag string) bool { return cli.OnCommandLine(cmd.Flags(), flag) })
	}
	withoutBundle := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case !given("dir", "host", "tls-cert", "tls-key"):
			return withoutBundle(cmd, args)
		case given("force"):
			return cli.Usage(errors.New("with --dir the node must be down, so --force does not apply"))
		case dir == "":
			return cli.Usage(errors.New("a bundle needs --dir, the directory of `tercet cluster init`"))
		case given("context", "server", "token-file", "ca", "cert", "key", "timeout"):
			return cli.Usage(errors.New("--dir selects the cluster, so it takes no connection flags such as --context or --server"))
		}
		d, err := own.open(dir)
		if err != nil {
			return err
		}
		return a.withCluster(cmd.Context(), d, func(ctx context.Context, c *cluster) error { return c.replace(ctx, args[0], host) })
	}
}

func (c *cluster) replace(ctx context.Context, id, host string) error {
	d := c.dir
	i := slices.IndexFunc(d.Nodes, func(n bundle.Node) bool { return n.ID == id })
	if i < 0 {
		return cli.WithExit(cli.ExitNotFound, fmt.Errorf("%s has no node %q: want n1, n2 or n3", d.Path(""), id))
	}
	old, n := d.Nodes[i], d.Nodes[i]
	n.Host = cmp.Or(host, n.Host)
	if err := d.CheckNode(n); err != nil {
		return cli.Usage(err)
	}
	wasMember, err := cli.AwaitDown(ctx, c.client, id)
	if errors.Is(err, cli.ErrRunning) {
		return fmt.Errorf("%w; to replace it, stop it first; if it is the replacement, run: %s", err, finishLine(d))
	}
	if err != nil {
		return err
	}
	if err := c.copySharedSettings(ctx, id); err != nil {
		return err
	}
	if _, err := c.client.ReplaceMember(ctx, id); err != nil {
		return err
	}
	if repeated := !wasMember && n == old && n.Generation > 0 && d.Pending(n); !repeated {
		n.Generation++
	}
	if err := d.SetNode(n); err != nil {
		return err
	}
	if err := c.revokeOldTokens(ctx, n); err != nil {
		return err
	}
	join, err := c.client.CreateJoinToken(ctx, wire.NewJoinToken{Node: id, TTLSeconds: joinSeconds})
	if err != nil {
		return err
	}
	if err := d.WriteBundle(n, join.Token); err != nil {
		return err
	}
	if err := c.ensureBackupToken(ctx, n); err != nil {
		return err
	}
	if _, err := c.saveContext(); err != nil {
		c.Note("warning: the context was not updated: %v", err)
	}
	c.Note("%s is removed, and its host's token is revoked; the new bundle is valid once, for 24 hours", id)
	return c.printBundles(d, bundle.Nodes{n}, "  "+finishLine(d))
}

// copySharedSettings gives the directory the settings that the other nodes have, and a new one must have too.
func (c *cluster) copySharedSettings(ctx context.Context, replaced string) (failures error) {
	var shared map[string]string
	for _, n := range c.dir.Nodes.Without(replaced) {
		text, err := c.client.Metrics(ctx, n.URL())
		var metrics doctor.Metrics
		if err == nil {
			metrics, err = doctor.ParseMetrics(bytes.NewReader(text))
		}
		switch settings := metrics.SharedSettings(); {
		case err != nil:
			failures = errors.Join(failures, fmt.Errorf("reading the settings of %s: %w", n.ID, err))
		case len(shared) == 0:
			shared = settings
		case len(settings) > 0 && !maps.Equal(settings, shared):
			c.Note("warning: %s has other settings than the bundle gets; `tercet doctor` names them", n.ID)
		}
	}
	if shared == nil {
		return failures
	}
	maps.DeleteFunc(shared, func(_, value string) bool { return value == "" })
	c.dir.Settings = shared
	return nil
}

// revokeOldTokens revokes the tokens in the node's earlier bundles.
func (c *cluster) revokeOldTokens(ctx context.Context, n bundle.Node) error {
	joins, err := c.client.JoinTokens(ctx)
	for _, t := range joins.Tokens {
		if t.Node == n.ID && !t.Used {
			err = errors.Join(err, c.client.RevokeJoinToken(ctx, t.ID))
		}
	}
	if err != nil {
		return err
	}
	current, file := clusterdir.BackupToken(n)
	tokens, err := c.client.Tokens(ctx)
	for _, t := range tokens.Tokens {
		if !strings.HasPrefix(t.Name, n.BackupTokenPrefix()) {
			continue
		}
		// Another copy of the directory may have used the current name for another secret.
		if t.Name != current || !c.dir.Pending(n) || c.refusesToken(ctx, file) {
			err = errors.Join(err, c.client.RevokeToken(ctx, t.Name, false))
		}
	}
	return err
}
