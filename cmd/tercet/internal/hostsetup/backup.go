package hostsetup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/bundle"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
)

// recentBackup is far longer than the half hour over which the hosts' timers spread, and far shorter than their interval.
const recentBackup = "6h"

func (h *Host) backupFiles(b *bundle.Bundle) []file {
	in := b.Install
	dest := cmp.Or(in.Backup.Destination, h.backups)
	files := []file{{path: h.path("backup.token"), content: in.BackupToken + "\n"}}
	env := append([]string{
		"BACKUP_DEST=" + dest,
		fmt.Sprint("BACKUP_KEEP=", cmp.Or(in.Backup.Keep, bundle.KeepDefault)),
		"BACKUP_OPTIONS=--encrypt-to " + in.Backup.Recipient + " --skip-if-recent " + recentBackup,
		"TERCET_SERVER=" + strings.Join(in.Nodes.URLs(), ","),
		"TERCET_TOKEN_FILE=" + h.path("backup.token"),
	}, in.Backup.Environment()...)
	if b.CA != "" {
		env = append(env, "TERCET_CA="+h.path("ca.pem"))
	}
	if in.Backup.InS3() {
		credentials := os.DevNull // the host's role, and not ~/.aws of whoever runs the backup
		if in.BackupCredentials != "" {
			credentials = h.path("backup.credentials")
			files = append(files, file{path: credentials, content: in.BackupCredentials, settings: true})
		}
		env = append(env, "AWS_SHARED_CREDENTIALS_FILE="+credentials, "AWS_CONFIG_FILE="+os.DevNull)
	}
	if h.service != nil {
		files = append(files, h.backupDropIn(in.Backup))
	}
	return append(files, file{path: h.path("backup.env"), content: formatEnvironment(env), settings: true})
}

// backupDropIn is written for every destination, so that it replaces the paths of an earlier one.
func (h *Host) backupDropIn(b bundle.Backup) file {
	text := "# Written by `tercet setup`. A destination that is a directory must be mounted and writable.\n"
	if b.Destination != "" && !b.InS3() {
		text += fmt.Sprintf("[Unit]\nRequiresMountsFor=%s\n\n[Service]\nReadWritePaths=%[1]s\n", b.Destination)
	}
	return file{path: "/etc/systemd/system/tercet-backup.service.d/setup.conf", content: text, settings: true, public: true}
}

// BackupCommand returns the shell command that does what the package's timer does.
func (h *Host) BackupCommand(program string) string {
	return fmt.Sprintf(`(set -a; . %s; %s backup create "$BACKUP_DEST" $BACKUP_OPTIONS && `+
		`%[2]s backup prune "$BACKUP_DEST" --keep "$BACKUP_KEEP" --skip-if-locked)`,
		shell.Word(h.path("backup.env")), shell.Word(program))
}

var (
	special    = regexp.MustCompile("[\"\\\\$`]")
	escaped    = regexp.MustCompile("\\\\([\"\\\\$`])")
	assignment = regexp.MustCompile(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|(.*?))[ \t\r]*$`)
)

// formatEnvironment writes NAME=VALUE pairs so that systemd and a shell read the same values.
func formatEnvironment(env []string) (text string) {
	for _, pair := range env {
		name, value, _ := strings.Cut(pair, "=")
		text += name + `="` + special.ReplaceAllString(value, `\$0`) + "\"\n"
	}
	return text
}

func parseEnvironment(text string) (env []string) {
	for _, m := range assignment.FindAllStringSubmatch(text, -1) {
		env = append(env, m[1]+"="+escaped.ReplaceAllString(m[2], "$1")+m[3]+m[4])
	}
	return env
}

// checkDestination runs `tercet backup check` as the timer would, with the user's changes to its environment.
func (h *Host) checkDestination(ctx context.Context) error {
	text, err := userfile.Read(h.path("backup.env"))
	if err != nil {
		return err
	}
	env, dest := parseEnvironment(string(text)), ""
	for _, pair := range env {
		if value, ok := strings.CutPrefix(pair, "BACKUP_DEST="); ok {
			dest = value
		}
	}
	if dest == h.backups {
		if err := h.createOwned(dest); err != nil {
			return err
		}
	}
	const noMetadata = "AWS_EC2_METADATA_DISABLED" // it can only take credentials away
	if value, ok := os.LookupEnv(noMetadata); ok {
		env = append(env, noMetadata+"="+value)
	}
	if err := h.runAsUser(ctx, env, nil, "backup", "check", dest); err != nil {
		return refuse("the timer's user cannot use %s: %w", dest, err)
	}
	return nil
}
