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
)

// firstBackup is where the first backup goes if only the hosts reach the destination.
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
	c.Note("the hosts' destination gets its first backup from their timers")
	return c.backUp(ctx, c.dir.Path(firstBackup))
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
