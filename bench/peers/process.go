package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/sys/launch"
)

// host runs the servers of all systems as child processes.
type host struct {
	closed chan struct{}

	mu       sync.Mutex
	children []*process
}

func newHost() *host { return &host{closed: make(chan struct{})} }

// close kills the remaining children. Later calls of start fail.
func (h *host) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.closed)
	stopAll(0, h.children...)
}

type process struct {
	*launch.Process
	name   string
	killed sync.Once
}

// start starts a server in dir, with its output in name.log.
func (h *host) start(dir, name string, env []string, binary string, args ...string) (*process, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.closed:
		return nil, errors.New("the run is over")
	default:
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	cmd := exec.Command(binary, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	child, err := launch.Start(cmd, filepath.Join(dir, name+".log"))
	if err != nil {
		return nil, err
	}
	p := &process{Process: child, name: name}
	h.children = append(h.children, p)
	return p, nil
}

// stop kills the process group. If grace is positive, it first sends SIGTERM and waits that long.
func (p *process) stop(grace time.Duration) {
	if grace > 0 {
		_ = syscall.Kill(-p.PID, syscall.SIGTERM) // ignore the error: the process may have exited
		select {
		case <-p.Done():
		case <-time.After(grace):
		}
	}
	p.killed.Do(func() { _ = syscall.Kill(-p.PID, syscall.SIGKILL) }) // kill only once, because the pid can be reused afterwards
	<-p.Done()
}

func stopAll(patience time.Duration, ps ...*process) {
	var group sync.WaitGroup
	for _, p := range ps {
		if p != nil {
			group.Go(func() { p.stop(patience) })
		}
	}
	group.Wait()
}

// servers holds the processes of one running system. It implements the part of the cluster interface that all systems share.
type servers struct {
	product   string // the system's name and version
	processes []*process
	access    credentials
}

func (s *servers) version() string { return s.product }

func (s *servers) credentials() credentials { return s.access }

func (s *servers) pids() map[string]int {
	pids := map[string]int{}
	for _, p := range s.processes {
		pids[p.name] = p.PID
	}
	return pids
}

func (s *servers) stop() { stopAll(0, s.processes...) }

// stopOnError kills the processes if *err is set. A system's start method defers it.
func (s *servers) stopOnError(err *error) {
	if *err != nil {
		s.stop()
	}
}

func freePorts(n int) ([]int, error) {
	first, err := freeport.Choose(n)
	if err != nil {
		return nil, err
	}
	ports := make([]int, n)
	for i := range ports {
		ports[i] = first + i
	}
	return ports, nil
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// dialable returns nil if a TCP connection to addr succeeds.
func dialable(addr string) error {
	c, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return err
	}
	return c.Close()
}

// cached returns the path of a program that .ci/deps installs from conda-forge.
func cached(path string) string {
	dir, _ := os.UserCacheDir() // without a cache directory, the program is simply not found
	return filepath.Join(dir, "tercet", path)
}

// which finds a program by its name or path.
func which(names ...string) (string, error) {
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return filepath.Abs(path)
		}
	}
	return "", fmt.Errorf("no %s", strings.Join(names, " or "))
}
