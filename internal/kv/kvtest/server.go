package kvtest

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testenv"
)

// ServerPath returns the path of redis-server or valkey-server.
func ServerPath(tb testing.TB, program string) string {
	tb.Helper()
	testenv.Requires(tb, program)
	path, err := exec.LookPath(program)
	if err != nil {
		tb.Fatalf("this test needs %s on PATH: see `make deps`", program)
	}
	return path
}

// StartServer runs a server in the C locale until the test ends, and returns a connection to it.
func StartServer(tb testing.TB, program string) net.Conn {
	tb.Helper()
	// The path of a socket is limited to about 100 bytes, which tb.TempDir can exceed.
	dir, err := os.MkdirTemp("", "kvtest")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { os.RemoveAll(dir) })
	socket := filepath.Join(dir, "socket")
	cmd := exec.Command(ServerPath(tb, program), "--port", "0", "--unixsocket", socket, "--save", "", "--dir", dir)
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	if err := cmd.Start(); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		conn, err := net.Dial("unix", socket)
		if err == nil {
			tb.Cleanup(func() { conn.Close() })
			return conn
		}
		if time.Now().After(deadline) {
			tb.Fatalf("%s does not listen: %v", program, err)
		}
	}
}
