package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// runCLI runs a command line, which must exit with the code, and returns its stdout and stderr.
func runCLI(t *testing.T, code int, format string, args ...any) string {
	t.Helper()
	line := fmt.Sprintf(format, args...)
	out, errs, got := tercet(t, time.Minute, strings.Fields(line)...)
	if got != code {
		t.Fatalf("tercet %s: exit %d, want %d\n%s%s", line, got, code, out, errs)
	}
	return out + errs
}

// wantBodies checks that a new group receives exactly these messages of the topic orders.
func wantBodies(t *testing.T, server, group string, bodies ...string) {
	t.Helper()
	out, errs, code := tercet(t, time.Minute, "receive", "orders", "--group", group, "--max", "0", "--ack", "--server", server)
	if code != 0 || strings.Count(out, "\n") != len(bodies) || slices.ContainsFunc(bodies, func(b string) bool { return !strings.Contains(out, b) }) {
		t.Fatalf("group %s: exit %d, want %v\n%s%s", group, code, bodies, out, errs)
	}
}

// TestDevCells turns a plain directory into two cells, and starts it again without the flag.
func TestDevCells(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	port := harness.FreePorts(t, 16)
	first, second := fmt.Sprint("http://127.0.0.1:", port), fmt.Sprint("http://127.0.0.1:", port+12)
	data := filepath.Join(t.TempDir(), "data")
	session := func(work func(), more ...string) {
		p := startDev(t, append([]string{"dev", "-o", "json", "--data", data, "--http-port", strconv.Itoa(port), "--peer-port", strconv.Itoa(port + 3), "--valkey-port", "0"}, more...))
		document(t, p)
		work()
		if err := p.Signal(syscall.SIGINT); err != nil {
			t.Fatal(err)
		}
		if code, err := p.WaitExit(30 * time.Second); err != nil || code != 0 {
			t.Fatalf("exit %d, %v\n%s", code, err, p.Log())
		}
	}
	session(func() {
		runCLI(t, 0, "send orders before --server %s", first)
		if out := runCLI(t, 0, "topic show orders --server %s", first) + runCLI(t, 0, "doctor --server %s", first); strings.Contains(out, "cell") {
			t.Errorf("a single cluster speaks of cells:\n%s", out)
		}
	})
	session(func() {
		runCLI(t, 0, "topic move orders 1 --server %s", second)
		runCLI(t, 0, "send orders after --server %s", first)
		runCLI(t, 0, "cluster finalize --server %s", second)
	}, "--cells", "2")
	session(func() {
		if out := runCLI(t, 0, "topic show orders -o json --server %s", second); !strings.Contains(out, `"open":[1],"draining":[0]`) {
			t.Errorf("the route after a restart: %s", out)
		}
		wantBodies(t, second, "g", "before", "after")
	})
}

// TestCellBackup backs up two cells of one node each, and restores first one and then both.
func TestCellBackup(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	dest := filepath.Join(t.TempDir(), "backups")
	a, b := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0], harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	runCLI(t, 0, "send orders first --server %s", a.URL())
	runCLI(t, 0, "cell add %s --server %s", b.URL(), a.URL())
	runCLI(t, 0, "topic move orders 1 --server %s", a.URL())
	runCLI(t, 0, "send orders second --server %s", a.URL())
	runCLI(t, 0, "backup create --allow-plaintext %s --server %s", dest, b.URL())
	runCLI(t, 0, "backup verify %s", dest)
	runCLI(t, 2, "backup restore --live %s --data %s", dest, t.TempDir())
	runCLI(t, 4, "backup restore %s --data %s --rehearsal", dest, t.TempDir())
	runCLI(t, 4, "backup restore %s --data %s --rehearsal --cell 0", dest, t.TempDir())

	// A restored cell listens at new addresses.
	restore := func(old *harness.Node, cell int) *harness.Node {
		old.Kill()
		n := harness.New(t, harness.Options{Nodes: 1}).Nodes[0]
		if out := runCLI(t, 0, "backup restore --live %s --cell %d --data %s", dest, cell, n.Data); !strings.Contains(out, "tercet cell add") {
			t.Errorf("the restore does not name the next step: %s", out)
		}
		n.StartWith()
		return n
	}
	add := func(n, first *harness.Node, cell int) {
		t.Helper()
		if out := runCLI(t, 0, "cell add %s --server %s --wait 30s -o json", n.URL(), first.URL()); !strings.HasPrefix(out, fmt.Sprintf(`{"id":%d,`, cell)) {
			t.Fatalf("cell %d was added again as %s", cell, out)
		}
	}
	runCLI(t, 0, "topic move orders 0 --server %s", a.URL()) // a route that the backup does not have
	b = restore(b, 1)
	if out := runCLI(t, 5, "topic show orders -o json --timeout 0s --server %s", a.URL()); !strings.Contains(out, `"draining":[1]`) {
		t.Errorf("no route while a cell is down: %s", out)
	}
	add(b, a, 1)
	runCLI(t, 0, "send orders third --server %s", b.URL())
	wantBodies(t, b.URL(), "one", "first", "second", "third")

	a, b = restore(a, 0), restore(b, 1)
	add(a, a, 0)
	add(b, a, 1)
	runCLI(t, 0, "send orders fourth --server %s", a.URL())
	wantBodies(t, a.URL(), "both", "first", "second", "fourth")
}
