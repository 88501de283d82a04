package upgrade

import (
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/test/harness"
)

// lastStopAll is the last release whose feature level is below feature.Oldest.
var lastStopAll = stopAllReleases[len(stopAllReleases)-1]

// startUnfinalized starts three nodes of lastAtLevel9 at the feature level of lastStopAll.
func startUnfinalized(t *testing.T) *harness.Cluster {
	c := lastStopAll.restoreCluster(t, harness.BinaryOfRelease(t, lastAtLevel9.version))
	expectLevel(t, c, lastStopAll.level)
	return c
}

// TestOneNodeUpgradedByMistake gives this build to one node of a cluster below feature.Oldest, first on its data and then
// on an empty directory. It stays out, the others serve, and the release can be put back.
//
//tier:processes unfinalized
func TestOneNodeUpgradedByMistake(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	t.Run(lastStopAll.version, func(t *testing.T) {
		upgradeByMistake(t, lastStopAll.start(t, 3), func(n *harness.Node) { expectExit(t, n, raft.UpgradeAtOnce) })
	})
	t.Run("unfinalized", func(t *testing.T) {
		upgradeByMistake(t, startUnfinalized(t), func(n *harness.Node) {
			logTail{node: n}.await(t, "run tercet cluster finalize there, or "+raft.UpgradeAtOnce)
			n.Kill()
		})
	})
}

// upgradeByMistake calls expectRefusal to see a joining node refused, and to stop it.
func upgradeByMistake(t *testing.T, c *harness.Cluster, expectRefusal func(*harness.Node)) {
	w := startWriters(t, c)
	others, n := c.Followers()
	released := n.Binary
	n.Kill()
	logs := []logTail{followLog(n), followLog(others[0]), followLog(others[1])}
	startAs(harness.Binary(t), n)
	for _, log := range logs {
		log.await(t, raft.UpgradeAtOnce)
	}
	logs[0].await(t, "the earlier release can be put back")
	w.advance()
	if err := n.Ready(); err == nil || logs[0].has("connected") {
		t.Errorf("the upgraded node has connected to an earlier release; readiness: %v", err)
	}
	n.Kill()
	startAs(released, n)
	c.WaitInSync(c.Zones()...)
	lead(t, c, n)
	w.advance()
	expectLevel(t, c, lastStopAll.level)

	n = others[0]
	n.Kill()
	n.Wipe()
	s := connect(t, c.Leader())
	s.cli("cluster replace " + n.ID)
	n.Binary = harness.Binary(t)
	startJoining(s, n)
	expectRefusal(n)
	n.Wipe()
	n.Binary = released
	startJoining(s, n)
	w.finish(c, n)
	expectLevel(t, c, lastStopAll.level)
}

// TestNoBootstrapWithOldPeers starts a new cluster in which one node has this build.
func TestNoBootstrapWithOldPeers(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	released := harness.BinaryOfRelease(t, lastStopAll.version)
	c := harness.New(t, options(3, released))
	n := c.Nodes[0]
	startAs(released, c.Nodes[1:]...)
	startAs(harness.Binary(t), n)
	expectExit(t, n, "upgrade it first")

	// No node has bootstrapped, so the advice leads to a cluster at the newest level.
	killAll(c)
	startAs(harness.Binary(t), c.Nodes...)
	c.WaitInSync(c.Zones()...)
	expectLevel(t, c, feature.Max)
}

// TestUpgradeRightAfterFinalize kills and upgrades a node that has written the raise to feature.Oldest, but not that it
// is committed. Its state after the start is therefore still below that level.
//
//tier:processes
func TestUpgradeRightAfterFinalize(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := startUnfinalized(t)
	w := startWriters(t, c)
	followers, leader := c.Followers()
	n := followers[0]
	hold := holdAtRaise(n)
	connect(t, leader).cli("cluster finalize")
	testenv.Eventually(t, "the node to write the raise", hold.Holding)
	n.Kill()
	hold.Release()

	startAs(harness.Binary(t), n)
	c.WaitInSync(c.Zones()...)
	lead(t, c, n)
	w.finish(c, n)
	expectLevel(t, c, lastAtLevel9.level)
}
