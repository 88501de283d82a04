package upgrade

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestReplaceBesideRelease replaces a node of a release by one of this build, and the reverse, under load.
//
//tier:processes LATEST/log
func TestReplaceBesideRelease(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	forEachRelease(t, []release{lastAtLevel9, latest}, func(t *testing.T, r release) {
		t.Run("log", func(t *testing.T) { replaceBothWays(t, r, r.start(t, 3), false) })
		t.Run("snapshot", func(t *testing.T) {
			c := r.restoreCluster(t, harness.BinaryOfRelease(t, r.version))
			replaceBothWays(t, r, c, true)
			for _, d := range r.datasets(t) {
				d.compare(connect(t, c.Nodes[0]))
			}
		})
	})
}

func replaceBothWays(t *testing.T, r release, c *harness.Cluster, bySnapshot bool) {
	released, current := harness.BinaryOfRelease(t, r.version), harness.Binary(t)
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
	expectLevel(t, c, r.level)
}
