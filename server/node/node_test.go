package node_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/node"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// command sends one inline command to the Valkey port and returns the first line of the reply.
func command(t *testing.T, n *node.Node, line string) string {
	t.Helper()
	conn, err := net.Dial("tcp", n.ValkeyAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "%s\r\n", line)
	reply, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(reply)
}

// The data outlives the node, although every start draws new ports, and the node outlives the context of Start.
func TestRestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, want := range []string{":1", ":2"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		n, err := node.Start(ctx, node.Config{Dir: dir, Log: t.Output()})
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		command(t, n, "XADD orders * id 1")
		if got := command(t, n, "XLEN orders"); got != want {
			t.Errorf("XLEN: %s, want %s", got, want)
		}
		if err := errors.Join(n.Close(), n.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLeavesNoTemporaryDirectory(t *testing.T) {
	tmp := t.TempDir()
	t.Setenv("TMPDIR", tmp)
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	for want, cfg := range map[string]node.Config{
		"address already in use": {ValkeyAddr: n.ValkeyAddr()},
		"loopback only":          {HTTPAddr: "192.0.2.1:7300"},
		"no address for this":    {Peers: map[string]string{"other": "127.0.0.1:1"}},
	} {
		if _, err := node.Start(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", cfg, err, want)
		}
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(tmp); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestOutsideModule runs the examples of both public packages in a module of their own, which cannot import internal ones.
func TestOutsideModule(t *testing.T) {
	testenv.Integration(t)
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	read := func(name string) string {
		content, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(content)
	}
	dir := t.TempDir()
	// With Tercet's own requirements, the go command needs no network.
	mod := strings.Replace(read("go.mod"), "module tercet.dev/tercet", "module example.com/shop", 1)
	for name, content := range map[string]string{
		"go.mod":         fmt.Sprintf("%s\nrequire tercet.dev/tercet v0.0.0\n\nreplace tercet.dev/tercet => %q\n", mod, root),
		"go.sum":         read("go.sum"),
		"client_test.go": strings.Replace(read("server/client/example_test.go"), "package client_test", "package shop", 1),
		"node_test.go":   strings.NewReplacer("package node_test", "package shop", "Example()", "Example_node()").Replace(read("server/node/example_test.go")),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "go", "test", "-C", dir, "-vet=off", "-v", ".")
	cmd.Env = append(os.Environ(), "GOPROXY=off", "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil || strings.Count(string(out), "--- PASS: Example") != 3 {
		t.Errorf("%v\n%s", err, out)
	}
}
