package setupcmd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	pollInterval = 250 * time.Millisecond
	noteInterval = 10 * time.Second
)

func (a *app) finishCommand() *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "finish DIR",
		Short: "Complete the set-up or restore of a cluster, or the replacement of a node",
		Long: `Waits until the nodes of DIR are in sync, for as long as a node makes progress in catching up. It then stores the
tokens and the Valkey password in the cluster, deletes the used bundles, saves a context with the name of DIR, and
takes the first backup. It prints how applications connect, and what to keep safe.

It is safe to repeat, and does not bring back a token that you have revoked or a password that you have changed.`,
		Example: cli.Examples(`
			tercet cluster finish prod
			tercet cluster finish prod --wait 1h
			tercet cluster finish prod -o json | jq -r .context`),
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := clusterdir.Open(args[0])
			if err != nil {
				return err
			}
			return a.withCluster(cmd.Context(), d, func(ctx context.Context, c *cluster) error { return c.finish(ctx, wait) })
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 5*time.Minute, "how long to wait for nodes that make no progress, and for the backup of a restored cluster")
	return cmd
}

func (c *cluster) finish(ctx context.Context, wait time.Duration) error {
	name, err := c.saveContext() // first, so that `tercet doctor` can examine a cluster that does not form
	if err != nil {
		return err
	}
	c.SetTarget(nil, "--context", name)
	if err := c.awaitNodes(ctx, wait); err != nil {
		return err
	}
	if !c.dir.Finished {
		if err := c.storeCredentials(ctx); err != nil {
			return err
		}
	}
	for _, n := range c.dir.Nodes {
		if c.dir.State() == clusterdir.Restoring && c.dir.Pending(n) { // the backup has the tokens of the lost hosts
			if err := c.revokeOldTokens(ctx, n); err != nil {
				return err
			}
		}
		if err := c.ensureBackupToken(ctx, n); err != nil {
			return err
		}
	}
	if err := c.dir.DeleteUsed(); err != nil {
		return err
	}
	if err := c.ensureBackup(ctx, wait); err != nil {
		return err
	}
	refused, err := c.tryCredentials(ctx, name)
	if err != nil {
		return err
	}
	if c.dir.State() == clusterdir.Restored {
		c.Note("tokens and Valkey users are as in the backup: revoke again those that you revoked after it; %s lists the tokens",
			shell.Code("tercet token list --context %s", name))
		c.dir.Restore = nil
		if err := c.dir.Save(); err != nil {
			return err
		}
	}
	return c.printSummary(name, refused)
}

func (c *cluster) awaitNodes(ctx context.Context, wait time.Duration) error {
	if c.dir.State() == clusterdir.Restoring {
		c.invite(ctx)
	}
	progressed, noted := time.Now(), time.Now()
	seen := make(catchUps)
	for {
		var problems error
		for _, n := range c.dir.Nodes {
			status, err := c.checkNode(ctx, n)
			if seen.advance(status) {
				progressed = time.Now()
			}
			if e, ok := errors.AsType[*api.Error](err); ok && e.Status == http.StatusUnauthorized {
				return fmt.Errorf("%s rejects %s: %w", n.Host, c.dir.Path(clusterdir.AdminToken), err)
			} else if err != nil {
				problems = errors.Join(problems, errors.New("  "+n.ID+" on "+n.Host+": "+err.Error())) // without its hint
			}
		}
		switch {
		case problems == nil:
			return nil
		case time.Since(progressed) >= wait:
			return cli.WithExit(cli.ExitUnavailable, fmt.Errorf("not all nodes are in sync:\n%w\nhint: run `tercet setup` on each "+
				"host, open the ports %s and %s, or read the node's log; then run this again", problems, bundle.HTTPPort, bundle.PeerPort))
		case time.Since(noted) >= noteInterval:
			c.Note("waiting for:\n%v", problems)
			noted = time.Now()
			c.invite(ctx)
		}
		if !syncutil.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// checkNode asks the node itself, which also proves that clients reach it and accept its certificate.
func (c *cluster) checkNode(ctx context.Context, n bundle.Node) (wire.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, noteInterval)
	defer cancel()
	status, err := c.client.ClusterAt(ctx, n.URL())
	if err != nil {
		return status, err
	}
	if m, found := member(status, n.ID); found && c.dir.Valkey && !c.dir.Finished && m.Valkey == "" {
		return status, errors.New("it runs without the Valkey port: repeat its setup, and restart it")
	}
	for _, other := range c.dir.Nodes { // a replacement that replays the log still lists its predecessor as in sync
		switch m, _ := member(status, other.ID); {
		case m.CatchUp.Step != "":
			p := progress.CatchUp{Step: progress.Step(m.CatchUp.Step), Done: m.CatchUp.DoneBytes, Total: m.CatchUp.TotalBytes}
			return status, fmt.Errorf("%s is catching up: %s", other.ID, p)
		case status.Leader == "" || !m.InSync || m.Role == "nonvoter":
			return status, fmt.Errorf("it reports that %s is not in sync", other.ID)
		}
	}
	return status, nil
}

// catchUps holds the last progress of each member.
type catchUps map[string]wire.CatchUp

// advance records a status, and reports whether a member has made progress. The log grows even for one that is stuck.
func (c catchUps) advance(status wire.Cluster) (advanced bool) {
	for _, m := range status.Nodes {
		if m.CatchUp.Step == string(progress.Replay) {
			m.CatchUp.TotalBytes = 0
		}
		last := c[m.ID]
		if m.CatchUp.Step != "" && (m.CatchUp.Step != last.Step || m.CatchUp.DoneBytes > last.DoneBytes || m.CatchUp.TotalBytes > last.TotalBytes) {
			c[m.ID], advanced = m.CatchUp, true
		}
	}
	return advanced
}

// invite admits the new nodes of a replacement or a restore. The members keep an invitation only in memory.
func (c *cluster) invite(ctx context.Context) {
	for _, n := range c.dir.Nodes {
		if n.Generation > 0 && c.dir.Pending(n) {
			ctx, cancel := context.WithTimeout(ctx, noteInterval)
			_, _ = c.client.AddMember(ctx, n.ID) // refused once it is a member
			cancel()
		}
	}
}

func member(status wire.Cluster, id string) (_ wire.ClusterNode, found bool) {
	if i := slices.IndexFunc(status.Nodes, func(n wire.ClusterNode) bool { return n.ID == id }); i >= 0 {
		return status.Nodes[i], true
	}
	return wire.ClusterNode{}, false
}

func (c *cluster) storeCredentials(ctx context.Context) error {
	if c.dir.Valkey {
		if err := c.ensurePassword(ctx); err != nil {
			return fmt.Errorf("setting the Valkey password: %w", err)
		}
	}
	if err := c.ensureToken(ctx, "app", clusterdir.AppToken, "publish,receive"); err != nil {
		return err
	}
	if err := c.ensureToken(ctx, "monitor", clusterdir.MonitorToken, "monitor"); err != nil {
		return err
	}
	c.dir.Finished = true
	return c.dir.Save()
}

// ensurePassword keeps a password that the cluster has, since applications use it if the directory replaces a lost one.
func (c *cluster) ensurePassword(ctx context.Context) error {
	user, err := c.client.User(ctx, "default")
	if err != nil && cli.ExitCode(err) != cli.ExitNotFound {
		return err
	}
	if slices.ContainsFunc(user.Rules, func(rule string) bool { return strings.HasPrefix(rule, "#") }) {
		return nil
	}
	password, err := c.dir.Secret(clusterdir.ValkeyPassword)
	if err != nil {
		return err
	}
	rules := []string{"on", "~*", "&*", "+@all", fmt.Sprintf("#%x", sha256.Sum256([]byte(password)))}
	_, err = c.client.SetUser(ctx, "default", rules)
	return err
}

// ensureBackupToken gives a new host's timer its token.
func (c *cluster) ensureBackupToken(ctx context.Context, n bundle.Node) error {
	if !c.dir.Pending(n) {
		return nil
	}
	name, file := clusterdir.BackupToken(n)
	return c.ensureToken(ctx, name, file, "admin")
}
