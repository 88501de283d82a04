package harness

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
)

// A Process is one run of a node or another program. Its output goes to a file.
type Process struct {
	// PID is its process id.
	PID int

	child *launch.Process
}

// StartProcess runs argv in the directory dir (empty: the test's) with its output appended to the file log, and
// kills it when the test ends. env is added to the test's environment, from which TERCET_ variables are dropped.
func StartProcess(tb testing.TB, log, dir string, env []string, argv ...string) *Process {
	tb.Helper()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = dir, append(Environment(), env...)
	child, err := launch.Start(cmd, log)
	if err != nil {
		tb.Fatalf("start %s: %v", argv[0], err)
	}
	tb.Cleanup(child.Kill)
	return &Process{PID: child.PID, child: child}
}

// Environment returns the test's environment without the variables that configure tercet.
func Environment() []string { return launch.Environment() }

// Alive reports whether the process has not exited.
func (p *Process) Alive() bool { return p.child.Alive() }

// Signal sends a signal. It is not an error if the process has exited.
func (p *Process) Signal(sig syscall.Signal) error { return p.child.Signal(sig) }

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() { p.child.Kill() }

// WaitExit waits for the process to exit and returns the exit code, or -1 if a signal killed it.
func (p *Process) WaitExit(deadline time.Duration) (int, error) {
	timer := time.NewTimer(Patience(deadline))
	defer timer.Stop()
	select {
	case <-p.child.Done():
		state, _ := p.child.Wait()
		return state.ExitCode(), nil
	case <-timer.C:
		return 0, fmt.Errorf("process %d still runs after %v", p.PID, Patience(deadline))
	}
}

// CPU returns the CPU time of the exited process, or 0 while it runs.
func (p *Process) CPU() time.Duration {
	if p.Alive() {
		return 0
	}
	state, _ := p.child.Wait()
	return state.UserTime() + state.SystemTime()
}

// Log returns what the process has printed so far, and what earlier processes printed into the same file.
func (p *Process) Log() string {
	b, err := os.ReadFile(p.child.Log)
	if err != nil {
		return err.Error()
	}
	return string(b)
}
