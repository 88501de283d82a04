package setupcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
)

// firstBackup is where the first backup of a new, empty cluster goes if only the hosts reach the destination.
const firstBackup = "first-backup"

// ensureBackup takes a backup unless the cluster has recorded one.
func (c *cluster) ensureBackup(ctx context.Context, wait time.Duration) error {
	recorded, err := c.hasBackup(ctx)
	if err != nil || recorded {
		return err
	}
	if c.dir.Backup.InS3() {
		err := c.backUp(ctx, c.dir.Backup.Destination)
		if err == nil || ctx.Err() != nil {
			return err
		}
		c.Note("warning: %v", err)
	}
	startTimer := shell.Command("ssh %s sudo systemctl start tercet-backup", c.dir.Nodes[0].Host)
	if c.dir.State() == clusterdir.Restored {
		return c.awaitBackup(ctx, wait, startTimer)
	}
	if !c.isNewAndEmpty(ctx) {
		c.Note("warning: this cluster has no backup yet. The hosts' timers take one within a day; to take it now, run:\n  %s", startTimer)
		return nil
	}
	c.Note("the hosts' destination gets its first backup from their timers")
	return c.backUp(ctx, c.dir.Path(firstBackup))
}

func (c *cluster) hasBackup(ctx context.Context) (bool, error) {
	var recorded struct{ Last *api.BackupRecord }
	body, err := c.client.ReadAt(ctx, c.client.Server(), "/v1/backup/last")
	if err == nil {
		err = json.Unmarshal(body, &recorded)
	}
	return recorded.Last != nil, err
}

// awaitBackup waits for the backup that `tercet setup` has started on the restoring host.
func (c *cluster) awaitBackup(ctx context.Context, wait time.Duration, startTimer string) error {
	c.Note("waiting for %s to back up the restored cluster", c.dir.Nodes[0].Host)
	for start := time.Now(); ; {
		recorded, err := c.hasBackup(ctx)
		switch {
		case err != nil || recorded:
			return err
		case time.Since(start) >= wait:
			return cli.WithExit(cli.ExitUnavailable, fmt.Errorf("the restored cluster serves, but has no backup yet\n"+
				"hint: run the following, or without systemd the daily command that setup printed; then run this again:\n  %s", startTimer))
		case !syncutil.Sleep(ctx, pollInterval):
			return context.Cause(ctx)
		}
	}
}

// isNewAndEmpty reports whether the founding nodes are known to have neither topics nor keys. Data must not be stored beside
// the key that decrypts it, and its backup there would hide that the destination has none.
func (c *cluster) isNewAndEmpty(ctx context.Context) bool {
	if slices.ContainsFunc(c.dir.Nodes, func(n bundle.Node) bool { return n.Generation > 0 }) {
		return false
	}
	if topics, err := c.client.Topics(ctx, "", 1); err != nil || len(topics.Topics) > 0 {
		return false
	}
	var valkey struct{ Keys *int }
	body, err := c.client.ReadAt(ctx, c.client.Server(), "/v1/console/valkey/activity")
	return err == nil && json.Unmarshal(body, &valkey) == nil && valkey.Keys != nil && *valkey.Keys == 0
}

func (c *cluster) backUp(ctx context.Context, dest string) error {
	d := c.dir
	args := []string{"create", "--encrypt-to", d.Backup.Recipient,
		"--server", strings.Join(d.Nodes.URLs(), ","), "--token-file", d.Path(clusterdir.AdminToken)}
	if d.State() != clusterdir.Restored {
		c.Note("taking the first backup, into %s", dest)
	} else {
		c.Note("taking the first backup, into %s, unless %s is doing so", dest, d.Nodes[0].Host)
		args = append(args, "--skip-if-recent", bundle.RecentBackup)
	}
	if _, err := runBackup(ctx, d, "", append(args, "--", dest)...); err != nil {
		return fmt.Errorf("the backup from this machine to %s failed: %w", dest, err)
	}
	return nil
}

// runBackup runs a subcommand of `tercet backup` in a process of its own, because the AWS SDK reads the environment.
func runBackup(ctx context.Context, d *clusterdir.Dir, stdin string, args ...string) (stdout string, _ error) {
	program, err := os.Executable()
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, program, append([]string{"backup"}, args...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "TERCET_") || d.UsesCredentials && strings.HasPrefix(v, "AWS_")
	})
	cmd.Env = append(cmd.Env, append(d.Backup.Environment(), "TERCET_CA="+d.CAFile())...)
	if d.UsesCredentials {
		cmd.Env = append(cmd.Env, "AWS_SHARED_CREDENTIALS_FILE="+d.Path(clusterdir.BackupCredentials),
			"AWS_CONFIG_FILE="+os.DevNull, "AWS_EC2_METADATA_DISABLED=true")
	}
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	return string(out), cli.FromChild(err, stderr.String())
}
