// Package redistest runs real Redis and Valkey servers for tests.
package redistest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/internal/testing/testenv"
)

// Server is a real redis-server.
type Server struct {
	t testing.TB
	// Program is a name on PATH, or a path.
	Program string
	Port    int
	Dir     string
	Args    []string
	cmd     *exec.Cmd
	// TLS makes Port accept only TLS. TLSPort is the additional TLS port of a server in a TLSCluster.
	TLS     bool
	TLSPort int
}

// New prepares a server on a free port; Run starts it.
func New(t testing.TB, args ...string) *Server {
	return &Server{t: t, Program: "redis-server", Port: FreePort(t), Dir: t.TempDir(), Args: args}
}

// Start starts a redis-server on a free port of the loopback and waits until it answers.
func Start(t testing.TB, args ...string) *Server {
	t.Helper()
	return StartProgram(t, "redis-server", args...)
}

// StartProgram is Start for another server, such as valkey-server.
func StartProgram(t testing.TB, program string, args ...string) *Server {
	t.Helper()
	r := New(t, args...)
	r.Program = program
	t.Cleanup(r.Kill)
	r.Run()
	return r
}

// FreePort returns a port that nobody listens on, with room for a cluster's bus above it.
func FreePort(t testing.TB) int {
	t.Helper()
	port, err := freeport.Choose(1)
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// busPort is the port by which other nodes of a cluster know the server.
func (r *Server) busPort() int {
	if r.TLSPort != 0 {
		return r.TLSPort
	}
	return r.Port
}

// Addr is the server's host:port.
func (r *Server) Addr() string { return fmt.Sprintf("127.0.0.1:%d", r.Port) }

// Run starts the server and waits until it answers.
func (r *Server) Run() {
	r.t.Helper()
	testenv.Requires(r.t, r.Program)
	path, err := exec.LookPath(r.Program)
	if err != nil {
		r.t.Fatalf("this test needs %s: see `make deps`", r.Program)
	}
	port := []string{"--port", fmt.Sprint(r.Port)}
	if r.TLS {
		port = []string{"--port", "0", "--tls-port", fmt.Sprint(r.Port)}
	}
	args := append(port, "--bind", "127.0.0.1", "--dir", r.Dir, "--save", "", "--daemonize", "no", "--logfile", filepath.Join(r.Dir, "log"),
		"--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1")
	r.cmd = exec.Command(path, append(args, r.Args...)...)
	r.cmd.Env = append(os.Environ(), "LC_ALL=C") // SORT ALPHA follows the locale
	if err := r.cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	testenv.Until(r.t, r.Program+" on "+r.Addr(), func() error {
		c, err := net.Dial("tcp", r.Addr())
		if err != nil {
			return err
		}
		defer c.Close()
		if r.TLS {
			return nil
		}
		c.SetDeadline(time.Now().Add(time.Second))
		fmt.Fprint(c, "PING\r\n")
		answer := make([]byte, 64)
		n, err := c.Read(answer)
		if err != nil || !strings.HasPrefix(string(answer[:n]), "+PONG") && !strings.HasPrefix(string(answer[:n]), "-NOAUTH") {
			return fmt.Errorf("%q: %w", answer[:n], err)
		}
		return nil
	})
}

// Process returns the running server's process.
func (r *Server) Process() *os.Process { return r.cmd.Process }

// Kill ends the server at once. Run can start it again.
func (r *Server) Kill() {
	if r.cmd != nil {
		_ = r.cmd.Process.Kill()
		_ = r.cmd.Wait()
		r.cmd = nil
	}
	if r.t.Failed() {
		if log, err := os.ReadFile(filepath.Join(r.Dir, "log")); err == nil {
			lines := strings.Split(strings.TrimSpace(string(log)), "\n")
			r.t.Logf("end of the log of %s:\n%s", r.Addr(), strings.Join(lines[max(0, len(lines)-10):], "\n"))
		}
	}
}

// Do runs commands on the server.
func (r *Server) Do(args ...string) string {
	r.t.Helper()
	out, err := exec.Command("redis-cli", append([]string{"-p", fmt.Sprint(r.Port)}, args...)...).CombinedOutput()
	if err != nil {
		r.t.Fatalf("redis-cli %v: %v: %s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// Client returns a client connected to this server.
func (r *Server) Client() valkey.Client {
	r.t.Helper()
	c, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{r.Addr()}, ForceSingleClient: true, DisableCache: true})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(c.Close)
	return c
}

// Certificates returns the files of a new CA and of a certificate and key for localhost, but not for 127.0.0.1.
func Certificates(t testing.TB) (ca, cert, key string) {
	t.Helper()
	authority := testcert.New(t, t.TempDir())
	pair := authority.Issue("localhost", "localhost")
	return authority.CertFile, pair.CertFile, pair.KeyFile
}
