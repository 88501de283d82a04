package hostsetup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/cmd/tercet/internal/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/app/nodecert"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/node/smallfile"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/wal/disk"
)

// PrepareFlag is the hidden flag with which `tercet setup` calls Prepare for a data directory.
const PrepareFlag = "prepare-data"

// enrolTimeout bounds the wait for a member that signs a replacement's certificate.
const enrolTimeout = 30 * time.Second

// Prepare marks a data directory as setup's, and exchanges the bundle's token for the node's peer certificate.
func Prepare(ctx context.Context, data string, b *bundle.Bundle, log hclog.Logger) error {
	if err := smallfile.Write(disk.OS(), filepath.Join(data, markerName), []byte(marker(b))); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	_, err := nodecert.Open(ctx, nodecert.Options{
		Dir: data, Name: b.Node.ID, Token: b.Install.PeerToken, Join: otherPeers(b), Logger: log,
	})
	if refusal, ok := errors.AsType[*raft.StartError](err); ok && errors.Is(err, raft.ErrRefused) {
		return refuse("the cluster refuses this bundle: %s; get a new one from %s", refusal.Message,
			shell.Code("tercet cluster replace %s --dir DIR", b.Node.ID))
	}
	return err
}

func (h *Host) prepareAsUser(ctx context.Context, b *bundle.Bundle) error {
	if !nodecert.Has(h.data) {
		text, err := json.Marshal(b)
		if err := errors.Join(err, h.createOwned(h.data)); err != nil {
			return err
		}
		if err := h.runAsUser(ctx, nil, text, "setup", "--"+PrepareFlag, h.data); err != nil {
			return err
		}
	}
	return h.runAsUser(ctx, nil, nil, "server", "--config", h.Config, "--check-config")
}

// createOwned makes a directory, or an existing mount point, private to the node's user.
func (h *Host) createOwned(dir string) error {
	if err := disk.OS().MkdirAll(dir); err != nil || h.service == nil {
		return err
	}
	return errors.Join(os.Chown(dir, int(h.service.Uid), int(h.service.Gid)), os.Chmod(dir, 0o700))
}

// runAsUser runs this program as the node's user. It passes on none of the caller's environment, which may hold
// credentials that the services lack.
func (h *Host) runAsUser(ctx context.Context, env []string, stdin []byte, args ...string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.Stdin = "/", append([]string{"PATH=/usr/local/bin:/usr/bin:/bin"}, env...), bytes.NewReader(stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: h.service}
	out, err := cmd.CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() > 0 {
		message, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\nTry: ")
		return cli.WithExit(exit.ExitCode(), errors.New(strings.TrimPrefix(message, "tercet: ")))
	}
	if err != nil {
		return fmt.Errorf("running %s as the node's user: %w", program, cmp.Or(context.Cause(ctx), err))
	}
	return nil
}
