package devcmd

import (
	"context"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/initcmd"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api/worker"
)

const (
	// appStopTimeout is how long the application of `tercet dev` has between SIGTERM and SIGKILL.
	appStopTimeout = 5 * time.Second
	// workerStopTimeout is how long a worker has after SIGTERM, to wait for its handlers and release their messages.
	workerStopTimeout = worker.ShutdownTimeoutDefault + 10*time.Second
	// abortTimeout is the time between a second signal and SIGKILL. In it, `tercet receive --worker` ends its commands, which are in
	// other process groups.
	abortTimeout = 3 * time.Second
)

// urlVariables names one node in TERCET_URL, because a program may pass it to a client that takes no list, such as
// @vercel/queue. Tercet's clients find the others in TERCET_NODES.
func urlVariables(servers []string) []string {
	return []string{"TERCET_URL=" + servers[0], "TERCET_NODES=" + strings.Join(servers, ",")}
}

// appVariables returns what the helper of `tercet init` needs to use the local cluster.
func (o *devOptions) appVariables(servers []string, secret string) []string {
	variables := urlVariables(servers)
	for _, name := range secretVariables(filepath.Dir(o.vercelJSON)) {
		variables = append(variables, name+"="+secret)
	}
	if u, err := url.Parse(o.app); err == nil && u.Port() != "" {
		variables = append(variables, "PORT="+u.Port())
	}
	if o.deployment != "" { // in development, the SDK sends no ID without its own variable
		variables = append(variables, "DEPLOYMENT_ID="+o.deployment, "VERCEL_DEPLOYMENT_ID="+o.deployment)
	}
	return variables
}

// runApp runs the application until ctx ends. If it has no command, or that exits, it prints how to start it.
func (a *app) runApp(ctx context.Context, o devOptions, variables []string) {
	command := o.command
	if len(command) == 0 {
		command = initcmd.StartCommand(filepath.Dir(o.vercelJSON))
	} else if err := a.runProcessGroup(ctx, o, variables); ctx.Err() != nil {
		return
	} else if err != nil {
		a.Note("%s: %v; the cluster keeps running", shell.Line(command...), err)
	}
	var words []string
	for _, variable := range variables {
		name, value, _ := strings.Cut(variable, "=")
		words = append(words, name+"="+shell.Word(value))
	}
	a.Note("start the application with:\n  %s %s", strings.Join(words, " "), shell.Line(command...))
}

// runProcessGroup runs the command, and stops its children with it: npm does not pass a signal on to all of them. Once ctx has
// ended, a signal cuts the wait short.
func (a *app) runProcessGroup(ctx context.Context, o devOptions, variables []string) error {
	cmd := exec.CommandContext(ctx, o.command[0], o.command[1:]...)
	cmd.Env, cmd.Stdout = append(os.Environ(), variables...), a.Out
	if a.Output != cli.OutputText {
		cmd.Stdout = a.Err
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = appStopTimeout
	if o.app == "" {
		cmd.WaitDelay = workerStopTimeout + abortTimeout
	}
	// With a pipe instead of the terminal, Wait also waits for the children.
	cmd.Stderr = struct{ io.Writer }{a.Err}
	if err := cmd.Start(); err != nil {
		return err
	}
	signalGroup := func(s syscall.Signal) { _ = syscall.Kill(-cmd.Process.Pid, s) } // the group may be gone
	defer signalGroup(syscall.SIGKILL)
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	select {
	case err := <-exited:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-exited:
		return err
	case <-a.Signals:
	case <-time.After(workerStopTimeout):
	}
	signalGroup(syscall.SIGINT) // a second SIGTERM could merge with the first
	select {
	case err := <-exited:
		return err
	case <-time.After(abortTimeout):
		return ctx.Err()
	}
}
