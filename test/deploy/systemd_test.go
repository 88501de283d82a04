package deploy

import (
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// TestUnitRestartsAfterTemporaryFailures compares the exit codes of real processes with the unit's list.
func TestUnitRestartsAfterTemporaryFailures(t *testing.T) {
	t.Parallel()
	unit := readDeployFile(t, "../examples/tercet.service")
	final := strings.Fields(regexp.MustCompile(`(?m)^RestartPreventExitStatus=(.*)`).FindStringSubmatch(unit)[1])
	expect := func(what string, p *harness.Process, restart bool) {
		t.Helper()
		code, err := p.WaitExit(time.Minute)
		if err != nil || code == 0 || slices.Contains(final, strconv.Itoa(code)) == restart {
			t.Errorf("%s: exit code %d (%v), and systemd does not restart after %v:\n%s", what, code, err, final, p.Log())
		}
	}
	start := func(args ...string) *harness.Process {
		dir := t.TempDir()
		return harness.StartProcess(t, filepath.Join(dir, "log"), dir, nil,
			append([]string{harness.Binary(t), "server", "--node-id=n1", "--peer=" + harness.FreeAddr(t), "--insecure"}, args...)...)
	}
	// No machine has an address of this documentation range.
	expect("an unassigned address", start("--data=data", "--http=203.0.113.77:7300"), true)

	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	expect("a data directory in use", start("--data="+n.Data, "--http="+harness.FreeAddr(t)), false)
	// The Go runtime ends the process as it does after a panic.
	if err := n.Process().Signal(syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	expect("a crash", n.Process(), true)
}
