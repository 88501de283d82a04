package workers

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The handler outlasts the 5 s that an application gets. Its child ignores signals, and holds a FIFO open while it lives.
func TestDevWaitsForAWorkerUntilASecondSignal(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const handler = `trap '' INT TERM; sleep 90 >fifo & echo handler started; sleep 8; echo handler continued; wait`
	dir, port := t.TempDir(), harness.FreePorts(t, 6)
	r := &rig{TB: t}
	r.must(syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o600))
	fifo, err := os.OpenFile(filepath.Join(dir, "fifo"), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	r.must(err)
	defer fifo.Close()
	dev := harness.StartProcess(t, r.logFile("dev"), dir, []string{"TERCET=" + harness.Binary(t), "HANDLER=" + handler},
		harness.Binary(t), "dev", "--http-port", fmt.Sprint(port), "--peer-port", fmt.Sprint(port+3), "--valkey-port", "0", "--",
		"sh", "-c", `"$TERCET" send t 1 && "$TERCET" receive t --group g --worker --exec "$HANDLER"; exit`)
	for _, line := range []string{"handler started", "handler continued"} {
		harness.Until(t, patience, line, func() error {
			if !strings.Contains(dev.Log(), line) || !dev.Alive() {
				return errors.New("tercet dev has ended, or has not printed it")
			}
			return nil
		})
		r.must(dev.Signal(syscall.SIGINT))
	}
	if code, err := dev.WaitExit(20 * time.Second); code != 0 || err != nil {
		t.Errorf("after the second signal: exit code %d, %v", code, err)
	}
	r.must(fifo.SetReadDeadline(time.Now().Add(10 * time.Second)))
	if _, err := io.ReadAll(fifo); err != nil {
		t.Errorf("the handler's child still runs: %v", err)
	}
}
