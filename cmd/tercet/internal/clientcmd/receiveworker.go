package clientcmd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/app/client/worker"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/launch"
)

// checkWorker checks the flags that --worker needs or excludes.
func (o *receiveOptions) checkWorker(given func(flag string) bool) error {
	var invalid problems.List
	invalid.AddIf(!o.worker && given("shutdown-timeout"), "--shutdown-timeout needs --worker")
	if o.worker {
		invalid.AddIf(strings.TrimSpace(o.exec) == "", "--worker needs --exec, the command that handles a message")
		invalid.AddIf(!given("group") || o.group == "", "--worker needs --group: workers with the same group share the messages")
		invalid.AddIf(given("max") || given("wait"), "--worker runs until it is stopped; remove --max and --wait")
		invalid.AddIf(o.shutdownTimeout < 0, "--shutdown-timeout %s: must not be negative", o.shutdownTimeout)
		invalid.Add(o.check())
	}
	return cli.Usage(invalid.Err())
}

// work is `tercet receive --worker`. ctx ends with the first signal.
func (a *app) work(ctx context.Context, cl *client.Client, topic string, o *receiveOptions) error {
	prefix, err := previewPrefix(a.Getenv)
	if err != nil {
		return cli.Usage(err)
	}
	if topic != "" && !strings.HasPrefix(topic, prefix) {
		topic = prefix + topic
	}
	a.Note("handling %s as group %s", topic, o.group)
	o.group = groupOfFile(o.group)

	aborted, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer context.AfterFunc(ctx, func() {
		a.Note("stopping; running commands have %s, or until a second signal", o.shutdownTimeout)
		select {
		case <-a.Signals:
			abort()
		case <-aborted.Done():
		}
	})()
	w := worker.Worker{
		Client: cl, Topic: topic, Group: o.group, Latest: o.latest,
		Concurrency: o.parallel, Lease: o.lease, ShutdownTimeout: o.shutdownTimeout,
		Log: slog.New(slog.NewTextHandler(a.Err, nil)),
		Handle: func(ctx context.Context, d *client.Delivery) (time.Duration, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(aborted, cancel)()
			err := runHandler(ctx, a.execProcess(ctx, o, topic, d), aborted.Done())
			if aborted.Err() != nil {
				return 0, err
			}
			return worker.Backoff(int(d.Count)), err
		},
	}
	return w.Run(ctx)
}

// abortPatience is how long a command has between SIGTERM and SIGKILL after a second signal. `tercet dev` kills the worker soon after.
const abortPatience = time.Second

// runHandler runs a command whose context is ctx, and returns its failure with its stderr. The command has its own process group,
// so Ctrl-C lets it finish, and a cancellation reaches the shell's children.
func runHandler(ctx context.Context, cmd *exec.Cmd, aborted <-chan struct{}) error {
	var stderr outputEnds
	cmd.Stderr = io.MultiWriter(&stderr, cmd.Stderr)
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	p, err := launch.Start(cmd, "")
	if err != nil {
		return err
	}
	select {
	case <-p.Done():
	case <-aborted:
		defer time.AfterFunc(abortPatience, func() { _ = syscall.Kill(-p.PID, syscall.SIGKILL) }).Stop()
	}
	state, err := p.Wait()
	if ctx.Err() != nil {
		_ = syscall.Kill(-p.PID, syscall.SIGKILL) // the group is usually gone
	}
	if state != nil && state.Success() {
		return nil
	}
	if text := stderr.String(); text != "" {
		return fmt.Errorf("%w: %s", err, text)
	}
	return err
}

// outputEndBytes leaves room for the exit status in a recorded error.
const outputEndBytes = (limits.ReasonBytesMax - 64) / 2

// An outputEnds keeps the start and the end of an output. Ruby and PHP print an exception before its stack, and Python after it.
type outputEnds struct {
	head, tail []byte
	gap        string
}

func (e *outputEnds) Write(p []byte) (int, error) {
	n := min(len(p), outputEndBytes-len(e.head))
	e.head, e.tail = append(e.head, p[:n]...), append(e.tail, p[n:]...)
	if over := len(e.tail) - outputEndBytes; over > 0 {
		e.tail, e.gap = append(e.tail[:0], e.tail[over:]...), " … "
	}
	return len(p), nil
}

func (e *outputEnds) String() string {
	return strings.TrimSpace(string(e.head) + e.gap + string(e.tail))
}
