package hostsetup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/wal/disk"
)

// createOwned makes a directory, or an existing mount point, private to the node's user.
func (h *Host) createOwned(dir string) error {
	if err := disk.OS().MkdirAll(dir); err != nil || h.service == nil {
		return err
	}
	return errors.Join(os.Chown(dir, int(h.service.Uid), int(h.service.Gid)), os.Chmod(dir, 0o700))
}

// command returns a command that runs as the node's user. It passes on none of the caller's environment, which may hold
// credentials that the services lack.
func (h *Host) command(ctx context.Context, program string, env []string, stdin []byte, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.Stdin = "/", append([]string{"PATH=/usr/local/bin:/usr/bin:/bin"}, env...), bytes.NewReader(stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: h.service}
	return cmd
}

// runAsUser runs this program, and returns its stdout.
func (h *Host) runAsUser(ctx context.Context, env []string, stdin []byte, args ...string) ([]byte, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return output(ctx, h.command(ctx, program, env, stdin, args))
}

// output returns a command's stdout. Its stderr is shown only as the error.
func output(ctx context.Context, cmd *exec.Cmd) ([]byte, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	return out, childError(ctx, cmd, err, stderr.String())
}

// runWithNotes is runAsUser for a command that takes long, and passes on its progress. stdout may be nil.
func (h *Host) runWithNotes(ctx context.Context, env []string, stdin []byte, stdout io.Writer, args ...string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := h.command(ctx, program, env, stdin, args)
	cmd.Stdout = stdout
	// A backup that is killed leaves its lock in S3 for five minutes.
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 10*time.Second
	stderr, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return childError(ctx, cmd, err, "")
	}
	var failure string
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		if failure != "" || strings.HasPrefix(lines.Text(), cli.ErrorPrefix) {
			failure += lines.Text() + "\n"
		} else {
			h.note("%s", lines.Text())
		}
	}
	return childError(ctx, cmd, cmd.Wait(), failure)
}

func childError(ctx context.Context, cmd *exec.Cmd, err error, stderr string) error {
	if err != nil && (cmd.ProcessState == nil || !cmd.ProcessState.Exited()) {
		return fmt.Errorf("running %s as the node's user: %w", cmd.Path, cmp.Or(context.Cause(ctx), err))
	}
	return cli.FromChild(err, stderr)
}
