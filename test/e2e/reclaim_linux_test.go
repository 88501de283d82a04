//go:build !portable

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// TestFullDiskRecoversByExpiry fills two nodes' disks with short-lived messages and a few long-lived ones between them. When the
// former expire, publishing resumes without a restart, and the latter are still delivered.
func TestFullDiskRecoversByExpiry(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := harness.New(t, harness.Options{
		Args: []string{"--virtual-clock", "--wal-segment-size", "8MiB", "--disk-reserve", "96MiB"},
		DataDir: func(id string) string {
			if id != "n3" {
				return filepath.Join(harness.MountSmall(t, 256<<20).Dir, "data")
			}
			return filepath.Join(t.TempDir(), "data")
		},
	})
	for _, n := range c.Nodes {
		n.Start()
	}
	c.WaitInSync(c.Zones()...)
	cl := client(t, c.Leader())
	body := workload.Body("filling", 256<<10)
	sent, long := 0, 0
	send := func() harness.Answer {
		retention := "3600"
		if sent%10 == 0 {
			retention = "604800"
		}
		a := cl.Publish(t.Context(), "t", body, map[string]string{"Vqs-Retention-Seconds": retention}).Answer
		if a.Outcome == harness.OK {
			sent++
			if sent%10 == 1 {
				long++
			}
		}
		return a
	}
	harness.Until(t, time.Minute, "the disk to fill", func() error {
		for range 8 {
			if a := send(); a.Code == "disk_full" {
				return nil
			}
		}
		return fmt.Errorf("%d messages were accepted", sent)
	})

	if a := cl.Do(t.Context(), "POST", "/v1/clock/advance", map[string]string{"Content-Type": "application/json"},
		jsonBody(map[string]any{"seconds": 3601})); a.Outcome != harness.OK {
		t.Fatalf("advance the clock: %v", a)
	}
	harness.Until(t, 2*time.Minute, "the space to return", func() error {
		text, err := c.Node("n1").Metrics()
		if err != nil {
			return err
		}
		var live, stored float64
		for line := range strings.Lines(text) {
			fmt.Sscanf(line, "tercet_live_bytes %g", &live)
			fmt.Sscanf(line, "tercet_stored_bytes %g", &stored)
		}
		if want := float64(long * len(body)); live < 0.9*want || live > 1.1*want || stored > 2*live+16<<20 {
			return fmt.Errorf("%.0f bytes stored and %.0f live, with %.0f in messages", stored, live, want)
		}
		return nil
	})
	publish(t, cl, "after", []byte("x"))
	if got := len(receiveAll(t, cl, "t", "g")); got != long {
		t.Errorf("%d messages are left, want %d", got, long)
	}
}
