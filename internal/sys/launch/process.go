// Package launch starts the nodes of a cluster as child processes on this machine and polls them over HTTP. It is used by
// `tercet dev`, the benchmarks and the test harness, which decide for themselves when to restart or stop a node.
package launch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// PollInterval is the time between two checks of a starting node.
const PollInterval = 50 * time.Millisecond

// Process is a child process. It has its own process group, so Ctrl-C reaches only the parent, which can then stop its
// children in order. It is killed if the parent dies.
type Process struct {
	PID int
	// Log is the file that receives the output.
	Log string

	cmd  *exec.Cmd
	done chan struct{}
	err  error // valid once done is closed
}

// Start starts cmd and appends its output to the file log. If log is empty, cmd keeps its Stdout and Stderr.
func Start(cmd *exec.Cmd, log string) (*Process, error) {
	if log != "" {
		file, err := OpenLog(log)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		cmd.Stdout, cmd.Stderr = file, file
	}
	p := &Process{Log: log, cmd: cmd, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		// The kernel sends the parent-death signal when the forking thread exits, so keep it until the child has exited.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		release, err := start(cmd)
		started <- err
		if err == nil {
			p.err = cmd.Wait()
			release()
			close(p.done)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	p.PID = cmd.Process.Pid
	return p, nil
}

// Executable returns the path of this program, also on a Linux system without /proc.
func Executable() (string, error) {
	if path, err := os.Executable(); err == nil {
		return path, nil
	}
	path, err := exec.LookPath(os.Args[0])
	if err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// OpenLog opens a log file for appending.
func OpenLog(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// Environment returns this process's environment without the TERCET_ variables, which would also configure a child.
func Environment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "TERCET_") })
}

// Done is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits for the process to exit and returns its state and the error of [exec.Cmd.Wait].
func (p *Process) Wait() (*os.ProcessState, error) {
	<-p.done
	return p.cmd.ProcessState, p.err
}

// Alive reports whether the process has not exited. It is false for nil.
func (p *Process) Alive() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Signal sends a signal. It is not an error if the process has exited.
func (p *Process) Signal(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // it may have exited
	<-p.done
}

// Await polls until check succeeds. If the process exits or ctx ends first, the error says what was awaited and ends
// with the last lines of the log.
func (p *Process) Await(ctx context.Context, what string, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-p.done:
			return fmt.Errorf("waiting until %s: %s; %s ends with:\n%s", what, p.cmd.ProcessState, p.Log, Tail(p.Log, 10))
		case <-ctx.Done():
			return fmt.Errorf("waiting until %s: %w: %w; %s ends with:\n%s", what, ctx.Err(), err, p.Log, Tail(p.Log, 10))
		case <-time.After(PollInterval):
		}
	}
}

// Tail returns the last lines of a file, at most 64 KiB, or the text of the error if it cannot be read.
func Tail(path string, lines int) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	_, _ = f.Seek(-64<<10, io.SeekEnd) // fails for a shorter file, which is then read from the start
	text, err := io.ReadAll(f)
	if err != nil {
		return err.Error()
	}
	all := strings.Split(strings.TrimRight(string(text), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
