package local

import (
	"context"
	"errors"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server"
)

// reserve listens on a loopback port, and fails if another server has it.
func reserve(port int) ([]net.Listener, error) {
	if err := checkUnanswered(port); err != nil {
		return nil, err
	}
	return server.Listen(context.Background(), ":"+strconv.Itoa(port))
}

// PortFree reports whether a node could use a port.
func PortFree(port int) bool {
	listeners, err := reserve(port)
	for _, l := range listeners {
		l.Close()
	}
	return err == nil
}

// Running returns the process IDs of the nodes that run on a data directory.
func Running(data string) (pids []string) {
	for i := range len(Cluster{}.Nodes) {
		dir := launch.NewNode(data, i).Data
		// A pid file outlasts a crash, and the node's lock on its directory does not.
		if pid, err := os.ReadFile(dir + ".pid"); err == nil && locked(dir+"/lock") {
			pids = append(pids, strings.TrimSpace(string(pid)))
		}
	}
	return pids
}

func locked(name string) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}
