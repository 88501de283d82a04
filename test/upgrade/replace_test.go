package upgrade

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestReplaceBesideRelease replaces a node of the latest release by one of this build, and the reverse, under load.
//
//tier:processes log
func TestReplaceBesideRelease(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	released := harness.ReleasedBinary(t)
	t.Run("log", func(t *testing.T) { replaceBothWays(t, latest.start(t, 3), false) })
	t.Run("snapshot", func(t *testing.T) {
		c := latest.restoreCluster(t, released)
		replaceBothWays(t, c, true)
		for _, d := range latest.datasets(t) {
			d.compare(connect(t, c.Nodes[0]))
		}
	})
}

func replaceBothWays(t *testing.T, c *harness.Cluster, bySnapshot bool) {
	released, current := harness.ReleasedBinary(t), harness.Binary(t)
	w := startWriters(t, c)
	// replace follows the manual. The new node then leads, so that it serves what it has received.
	replace := func(n *harness.Node, binary string) {
		t.Helper()
		n.Kill()
		n.Wipe()
		s, log := connect(t, c.Leader()), followLog(n)
		s.cli("cluster replace " + n.ID)
		n.Binary = binary
		startJoining(s, n)
		c.WaitInSync(c.Zones()...)
		if got := log.has("snapshot installed"); got != bySnapshot {
			t.Errorf("%s has installed a snapshot: %t, want %t", n.ID, got, bySnapshot)
		}
		lead(t, c, n)
		w.advance()
	}

	replace(c.Nodes[2], current)
	c.Nodes[1].Stop()
	startAs(current, c.Nodes[1])
	c.WaitInSync(c.Zones()...)
	replace(c.Nodes[0], released)
	w.finish(c, c.Nodes[0])
	expectLevel(t, c, latest.level)
}
