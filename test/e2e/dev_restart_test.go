package e2e

import (
	"errors"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// TestDevStartsAgain closes the terminal of `tercet dev`, lets other servers take its ports, follows its advice, and kills it.
func TestDevStartsAgain(t *testing.T) {
	t.Parallel()
	// The advised ports are 10 higher, and no other test may have them.
	args, _ := devArguments(t, filepath.Join(t.TempDir(), "a user's data"), "-o", "json",
		"--peer-port", strconv.Itoa(harness.FreePorts(t, 13)), "--valkey-port", strconv.Itoa(harness.FreePorts(t, 14)))
	// A test that runs under nohup would pass on that SIGHUP is ignored.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	dev := startDev(t, args)
	signal.Stop(hangups)
	doc := document(t, dev)
	if _, errs, code := tercet(t, 30*time.Second, args...); code != 4 || !strings.Contains(errs, "already runs") || strings.Contains(errs, "-port") {
		t.Errorf("a second start: exit %d, %q, want 4 and no advice on ports", code, errs)
	}

	if err := dev.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	if code, err := dev.WaitExit(30 * time.Second); err != nil || code != 0 {
		t.Fatalf("after SIGHUP: exit %d, %v\n%s", code, err, dev.Log())
	}
	for _, addr := range []string{doc.Nodes[0].Valkey, doc.Nodes[1].Peer} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
	}
	_, errs, code := tercet(t, 30*time.Second, args...)
	_, advice, ok := strings.Cut(errs, "run: ")
	if code != 4 || !ok {
		t.Fatalf("on taken ports: exit %d, %q, want 4 and a command", code, errs)
	}
	dev = harness.StartProcess(t, filepath.Join(t.TempDir(), "dev.log"), "", nil, "sh", "-c", "exec "+advice)
	doc = document(t, dev)

	dev.Kill()
	for _, n := range doc.Nodes {
		harness.Until(t, 30*time.Second, n.ID+" to end with its parent", func() error {
			conn, err := net.Dial("tcp", n.Valkey)
			if err == nil {
				conn.Close()
			} else if errors.Is(err, syscall.ECONNREFUSED) {
				return nil
			}
			return errNotYet
		})
	}
}
