package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// awaitDiagnosis runs doctor with all nodes' URLs until it exits with that code and prints all texts.
func awaitDiagnosis(t *testing.T, c *harness.Cluster, want int, texts ...string) {
	t.Helper()
	var urls []string
	for _, n := range c.Nodes {
		urls = append(urls, n.URL())
	}
	harness.Until(t, 10*time.Second, "the diagnosis", func() error {
		out, errs, code := tercet(t, time.Minute, "doctor", "--server", strings.Join(urls, ","))
		for _, text := range texts {
			if code != want || !strings.Contains(out, text) {
				return fmt.Errorf("doctor exits with %d, want %d and %q:\n%s%s", code, want, text, out, errs)
			}
		}
		return nil
	})
}

// A node that once ran alone is started with peers. Both remedies of its warning lead to three members.
func TestIgnoredPeersAreReported(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, remedy := range []string{"add", "start over"} {
		t.Run(remedy, func(t *testing.T) {
			t.Parallel()
			c := harness.New(t, harness.Options{})
			first := c.Nodes[0]
			first.StartWith()
			first.WaitReady()
			first.Stop()
			for _, n := range c.Nodes {
				n.Start()
			}
			first.WaitReady()
			awaitDiagnosis(t, c, 1, c.Nodes[1].URL()+" is not a member", c.Nodes[2].URL()+" is not a member")
			if log := first.Process().Log(); !strings.Contains(log, "with one copy") || !strings.Contains(log, "tercet cluster add") {
				t.Errorf("no warning in:\n%s", log)
			}
			if remedy == "add" {
				for _, n := range c.Nodes[1:] {
					if _, errs, code := tercet(t, time.Minute, "cluster", "add", n.ID, "--server", first.URL()); code != 0 {
						t.Fatal(errs)
					}
				}
			} else {
				for _, n := range c.Nodes {
					n.Kill()
				}
				first.Wipe()
				for _, n := range c.Nodes {
					n.Start()
				}
			}
			c.WaitInSync(c.Zones()...)
			awaitDiagnosis(t, c, 0, "3 of 3 respond")
		})
	}
}

// A damaged log cannot be repaired while another node is down.
func TestRestartedRepairFailsDoctor(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	c.EqualHashes()
	down, victim := c.Nodes[1], c.Nodes[2]
	victim.Stop()
	down.Kill()
	if err := os.RemoveAll(filepath.Join(victim.Data, "wal")); err != nil {
		t.Fatal(err)
	}
	victim.Start()
	awaitDiagnosis(t, c, 1, "warn  scrub           node n3 has not finished its repair", "no quorum without this node")
	victim.Kill()
	victim.Start()
	awaitDiagnosis(t, c, 1, "fail  scrub           node n3 has started its repair 2 times")
	down.Start()
	victim.WaitReady()
	c.WaitInSync(c.Zones()...)
	awaitDiagnosis(t, c, 0, "node n3 repaired")
}
