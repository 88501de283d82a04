//go:build !portable

package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// TestRestartsOnAFullDisk publishes until a node with the default settings refuses, restarts it, also with no byte free, and then
// follows the manual back to a cluster that accepts publishes.
func TestRestartsOnAFullDisk(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	disk := harness.MountSmall(t, 640<<20)
	c := harness.Start(t, harness.Options{Nodes: 1, DataDir: func(string) string { return filepath.Join(disk.Dir, "data") }})
	n := c.Nodes[0]
	cl, body := client(t, n), workload.Body("filling", 256<<10)
	cli := func(args ...string) string {
		t.Helper()
		out, errs, code := tercet(t, time.Minute, append(args, "--server", n.URL())...)
		if code != 0 {
			t.Fatalf("%s exits with %d: %s%s", args, code, out, errs)
		}
		return out
	}
	harness.Until(t, 2*time.Minute, "the disk to fill", func() error {
		for range 8 {
			if cl.Publish(t.Context(), "filling", body, nil).Code == "disk_full" {
				return nil
			}
		}
		return errors.New("publishes are accepted")
	})
	if out := cli("topic", "list"); !strings.Contains(out, " MiB") {
		t.Errorf("no size in:\n%s", out)
	}
	restart := func(stop func()) {
		stop()
		n.Start()
		n.WaitReady()
	}
	restart(n.Stop) // the last segment holds payloads, so this start takes a new one
	segments := func() int {
		files, _ := filepath.Glob(filepath.Join(n.Data, "wal", "*.wal"))
		return len(files)
	}
	before := segments()
	for range harness.Scale(2, 50) {
		restart(n.Kill)
		restart(n.Stop)
	}
	if after := segments(); before == 0 || after > before+2 { // one may fill up, and the next is prepared
		t.Errorf("the log had %d segments before the restarts, and has %d", before, after)
	}
	var giveBack func()
	restart(func() {
		n.Stop()
		giveBack = disk.Fill(1 << 20)
		if err := os.WriteFile(filepath.Join(disk.Dir, "rest"), make([]byte, 2<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("taking the last bytes: %v", err)
		}
	})
	harness.Until(t, 10*time.Second, "the status to show the full disk", func() error {
		if out := cli("cluster", "status", "-o", "json"); !strings.Contains(out, `"degraded"`) || !strings.Contains(out, `"diskFull"`) {
			return errors.New(out)
		}
		return nil
	})

	got, a := cl.Receive(t.Context(), harness.Receive{Topic: "filling", Group: "g", Max: 1, Visibility: time.Minute})
	if len(got) != 1 {
		t.Fatalf("receive: %v", a)
	}
	want(t, "acknowledge", cl.Ack(t.Context(), "filling", "g", got[0].Receipt), http.StatusNoContent, "")
	cli("topic", "purge", "filling", "--confirm", "filling")
	giveBack()
	harness.Until(t, time.Minute, "publishing to resume", func() error {
		if p := cl.Publish(t.Context(), "after", body, nil); p.Outcome != harness.OK {
			return fmt.Errorf("%v, with %d MiB free", p.Answer, disk.Free()>>20)
		}
		return nil
	})
}
