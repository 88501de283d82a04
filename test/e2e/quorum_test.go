package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestLostQuorumRunbook follows the manual from two dead nodes to a working cluster of one.
func TestLostQuorumRunbook(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	survivor := c.Nodes[0]
	cluster := func(args ...string) (string, int) {
		out, errs, code := tercet(t, time.Minute, append([]string{"cluster"}, append(args, "--server", survivor.URL())...)...)
		return out + errs, code
	}
	if out, code := cluster("status"); code != 0 || strings.Contains(out, "quorum") {
		t.Fatalf("status of a working cluster exits with %d:\n%s", code, out)
	}
	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	harness.Until(t, 5*time.Second, "status to report the lost quorum", func() error {
		out, code := cluster("status")
		if code != exitUnavailable || strings.Count(out, " unreachable  ") != 2 || !strings.Contains(out, "in sync: a\n") ||
			!strings.Contains(out, "no quorum: 1 of 3") || !strings.Contains(out, "tercet cluster recover") {
			return fmt.Errorf("exit code %d:\n%s", code, out)
		}
		t.Log(out)
		return nil
	})

	survivor.Stop()
	if out, errs, code := tercet(t, time.Minute, "cluster", "recover", "--data", survivor.Data, "--force"); code != 0 {
		t.Fatalf("recover exits with %d: %s%s", code, out, errs)
	}
	survivor.Start()
	c.WaitInSync(survivor.Zone)
	cl, all := client(t, survivor), map[string]string{"Tercet-Durability": "all"}
	want(t, "durability all after the recovery", cl.Publish(t.Context(), "t", []byte("x"), all).Answer, http.StatusTooManyRequests, "zones_unavailable")
	if out, code := cluster("status"); code != 0 || !strings.Contains(out, "tercet cluster zones 1") {
		t.Errorf("status after the recovery exits with %d:\n%s", code, out)
	}
	for count, want := range map[string]int{"0": 2, "one": 2, "99": 2, "1": 0} {
		if out, code := cluster("zones", count); code != want {
			t.Errorf("zones %s exits with %d, want %d:\n%s", count, code, want, out)
		}
	}
	if p := publishWith(t, cl, "t", []byte("x"), all); p.Zones != 1 {
		t.Errorf("durability all after lowering it: %d zones", p.Zones)
	}

	// The nodes were not lost after all.
	c.Nodes[1].Start()
	c.Nodes[2].Start()
	harness.Until(t, 30*time.Second, "doctor to report two clusters", func() error {
		out, errs, code := tercet(t, time.Minute, "doctor", "--server", survivor.URL()+","+c.Nodes[1].URL()+","+c.Nodes[2].URL())
		if code != 1 || !strings.Contains(out, "split brain") || !strings.Contains(out, "n2, n3") {
			return fmt.Errorf("exit code %d:\n%s%s", code, out, errs)
		}
		t.Log(out)
		return nil
	})
}

// The first of the given nodes is cut off, so its view would blame the two that serve.
func TestDoctorAsksBeyondACutOffNode(t *testing.T) {
	testenv.Integration(t)
	s := startSplitCluster(t)
	s.Partition(func(a, b *harness.Node) bool { return (a == s.follower) != (b == s.follower) })
	harness.Until(t, 30*time.Second, "the node to lose its quorum", func() error {
		if out, errs, code := tercet(t, time.Minute, "cluster", "status", "--server", s.follower.URL()); code != exitUnavailable {
			return fmt.Errorf("exit code %d:\n%s%s", code, out, errs)
		}
		return nil
	})
	servers := s.follower.URL() + "," + s.leader.URL()
	harness.Until(t, 30*time.Second, "doctor to name only that node", func() error {
		out, errs, _ := tercet(t, time.Minute, "doctor", "--server", servers)
		if strings.Count(out, " is unreachable") != 1 || !strings.Contains(out, s.follower.ID+" is unreachable") || strings.Contains(out, "no quorum") {
			return fmt.Errorf("%s%s", out, errs)
		}
		t.Log(out)
		return nil
	})
	if out, errs, code := tercet(t, time.Minute, "cluster", "status", "--server", servers); code != 0 {
		t.Errorf("status exits with %d:\n%s%s", code, out, errs)
	}
}

func TestRemovedNodeExits(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	removed := c.Leader()
	if out, errs, code := tercet(t, time.Minute, "cluster", "remove", removed.ID, "--server", removed.URL()); code != 0 {
		t.Fatalf("remove exits with %d: %s%s", code, out, errs)
	}
	exits := func() {
		t.Helper()
		if code, err := removed.Process().WaitExit(30 * time.Second); code != 4 || err != nil {
			t.Fatalf("the removed node exits with %d: %v", code, err)
		}
	}
	exits()
	removed.Start()
	exits()
}
