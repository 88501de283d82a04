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

	"tercet.dev/tercet/cmd/tercet/internal/clusterdir"
	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/input/shell"
)

// firstBackup is where the first backup of an empty cluster goes if only the hosts reach the destination.
const firstBackup = "first-backup"

// ensureBackup takes a backup unless the cluster has recorded one.
func (c *cluster) ensureBackup(ctx context.Context) error {
	var recorded struct{ Last *client.BackupRecord }
	body, err := c.client.ReadAt(ctx, c.client.Server(), "/v1/backup/last")
	if err == nil {
		err = json.Unmarshal(body, &recorded)
	}
	if err != nil || recorded.Last != nil {
		return err
	}
	if c.dir.Backup.InS3() {
		if err = c.backUp(ctx, c.dir.Backup.Destination); err == nil || ctx.Err() != nil {
			return err
		}
		c.Note("warning: %v", err)
	}
	if !c.isEmpty(ctx) {
		c.Note("warning: this cluster has no backup yet. The hosts' timers take one within a day; to take it now, run:\n  %s",
			shell.Command("ssh %s sudo systemctl start tercet-backup", c.dir.Nodes[0].Host))
		return nil
	}
	c.Note("the hosts' destination gets its first backup from their timers")
	return c.backUp(ctx, c.dir.Path(firstBackup))
}

// isEmpty reports whether the cluster is known to have neither topics nor keys. Data must not be stored beside the key
// that decrypts it, and its backup there would hide that the destination has none.
func (c *cluster) isEmpty(ctx context.Context) bool {
	if topics, err := c.client.Topics(ctx, "", 1); err != nil || len(topics.Topics) > 0 {
		return false
	}
	var valkey struct{ Keys *int }
	body, err := c.client.ReadAt(ctx, c.client.Server(), "/v1/console/valkey/activity")
	return err == nil && json.Unmarshal(body, &valkey) == nil && valkey.Keys != nil && *valkey.Keys == 0
}

// backUp runs `tercet backup create` in a process of its own, because the AWS SDK reads the environment.
func (c *cluster) backUp(ctx context.Context, dest string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	d := c.dir
	cmd := exec.CommandContext(ctx, program, "backup", "create", "--encrypt-to", d.Backup.Recipient,
		"--server", strings.Join(d.Nodes.URLs(), ","), "--token-file", d.Path(clusterdir.AdminToken), "--", dest)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "TERCET_") || d.UsesCredentials && strings.HasPrefix(v, "AWS_")
	})
	cmd.Env = append(cmd.Env, append(d.Backup.Environment(), "TERCET_CA="+d.CAFile())...)
	if d.UsesCredentials {
		cmd.Env = append(cmd.Env, "AWS_SHARED_CREDENTIALS_FILE="+d.Path(clusterdir.BackupCredentials),
			"AWS_CONFIG_FILE="+os.DevNull, "AWS_EC2_METADATA_DISABLED=true")
	}
	c.Note("taking the first backup, into %s", dest)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("the backup from this machine to %s failed (%w): %s", dest, err, bytes.TrimSpace(out))
	}
	return nil
}
