package hostsetup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
)

// The timer's settings.
const (
	environmentName = "backup.env"
	credentialsName = "backup.credentials"
)

func (h *Host) backupFiles(b *bundle.Bundle, keep uint) []file {
	in := b.Install
	dest := cmp.Or(in.Backup.Destination, h.backups)
	files := []file{{path: h.path("backup.token"), content: in.BackupToken + "\n"}}
	env := append([]string{
		"BACKUP_DEST=" + dest,
		fmt.Sprint(keepVariable, "=", keep),
		"BACKUP_OPTIONS=--encrypt-to " + in.Backup.Recipient + " --skip-if-recent " + bundle.RecentBackup,
		"TERCET_SERVER=" + strings.Join(in.Nodes.URLs(), ","),
		"TERCET_TOKEN_FILE=" + h.path("backup.token"),
	}, in.Backup.Environment()...)
	if b.CA != "" {
		env = append(env, "TERCET_CA="+h.path("ca.pem"))
	}
	if in.Backup.InS3() {
		credentials := os.DevNull // the host's role, and not ~/.aws of whoever runs the backup
		if in.BackupCredentials != "" {
			credentials = h.path(credentialsName)
			files = append(files, file{path: credentials, content: in.BackupCredentials, settings: true})
		}
		env = append(env, "AWS_SHARED_CREDENTIALS_FILE="+credentials, "AWS_CONFIG_FILE="+os.DevNull)
	}
	if h.service != nil {
		files = append(files, h.backupDropIn(in.Backup))
	}
	return append(files, file{path: h.path(environmentName), content: formatEnvironment(env), settings: true})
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
		shell.Word(h.path(environmentName)), shell.Word(program))
}

// timerEnvironment returns the variables and the destination of the timer, with the user's changes.
func (h *Host) timerEnvironment() (env []string, dest string, _ error) {
	text, err := userfile.Read(h.path(environmentName))
	if err != nil {
		return nil, "", err
	}
	env = parseEnvironment(string(text))
	const noMetadata = "AWS_EC2_METADATA_DISABLED" // it can only take credentials away
	if value, ok := os.LookupEnv(noMetadata); ok {
		env = append(env, noMetadata+"="+value)
	}
	return env, variable(string(text), "BACKUP_DEST"), nil
}

// BackUp runs the timer's `tercet backup create` with an output format, and never skips the backup.
func (h *Host) BackUp(ctx context.Context, stdout io.Writer, output string) error {
	env, dest, err := h.timerEnvironment()
	if errors.Is(err, fs.ErrNotExist) || err == nil && dest == "" {
		return refuse("%s names no BACKUP_DEST: schedule backups first (docs/backup.md), or use `tercet backup create`", h.path(environmentName))
	} else if err != nil {
		return err
	}
	if err := h.createDestination(dest); err != nil {
		return err
	}
	options := strings.Fields(replacedOptions.ReplaceAllString(lookUp(env, "BACKUP_OPTIONS"), ""))
	// No backup is this recent, but with the flag the command waits for a timer that is using the destination.
	args := slices.Concat([]string{"backup", "create"}, options, []string{"--output", output, "--skip-if-recent", "1ms", "--", dest})
	return h.runWithNotes(ctx, env, nil, stdout, args...)
}

// replacedOptions matches the timer's options that BackUp gives itself.
var replacedOptions = regexp.MustCompile(`(^|\s)(--skip-if-recent|--output|-o)(=|\s+)\S+`)

// createDestination creates the default destination, as systemd does for the timer.
func (h *Host) createDestination(dest string) error {
	if dest != h.backups {
		return nil
	}
	return h.createOwned(dest)
}

// checkDestination runs `tercet backup check` as the timer would.
func (h *Host) checkDestination(ctx context.Context) (*Found, error) {
	env, dest, err := h.timerEnvironment()
	if err != nil {
		return nil, err
	}
	if err := h.createDestination(dest); err != nil {
		return nil, err
	}
	out, err := h.runAsUser(ctx, env, nil, "backup", "check", dest)
	if err != nil {
		return nil, refuse("the timer's user cannot use %s: %w", dest, err)
	}
	found := new(Found)
	if err := json.Unmarshal(out, found); err != nil {
		return nil, fmt.Errorf("the result of `tercet backup check`: %w", err)
	}
	return found, nil
}
