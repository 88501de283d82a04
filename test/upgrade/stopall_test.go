package upgrade

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestStopAllUpgrade kills three nodes of a release under load, and starts the binary under test on their data.
func TestStopAllUpgrade(t *testing.T) {
	testenv.Integration(t)
	forEachRelease(t, stopAllReleases, func(t *testing.T, r release) {
		c := r.start(t, 3)
		d := populate(connect(t, c.Leader()), "released")
		d.record(connect(t, c.Leader()))
		expectLevel(t, c, r.level)
		written := killUnderLoad(t, c)

		startAs(harness.Binary(t), c.Nodes...)
		c.WaitInSync(c.Zones()...)
		d.compare(connect(t, c.Nodes[0]))
		completeUpgrade(t, c, written)
		use(connect(t, c.Nodes[0]), d)
		c.EqualHashes()
	})
}

func killUnderLoad(t *testing.T, c *harness.Cluster) ledger {
	w := startWriters(t, c)
	for range 10 {
		w.advance()
	}
	killAll(c)
	return w.stop()
}

// completeUpgrade checks a cluster whose nodes have all been started with the binary under test, and finalizes it.
func completeUpgrade(t *testing.T, c *harness.Cluster, written ledger) {
	t.Helper()
	c.WaitInSync(c.Zones()...)
	expectLevel(t, c, feature.Oldest)
	written.verify(t, c.Nodes[1])
	c.EqualHashes()
	connect(t, c.Nodes[0]).cli("cluster finalize")
	expectLevel(t, c, feature.Max)
	c.EqualHashes()
}

// killedRelease wrote killedFile.
var killedRelease = releases[1]

// newStoredCluster makes the cluster of killedFile, with its data below dir, and does not start it.
func newStoredCluster(t *testing.T, binary, dir string) *harness.Cluster {
	peers, opts := reservePeers(t, 9874), options(3, binary)
	opts.SlowDisks, opts.DataDir = true, func(id string) string { return filepath.Join(dir, id) }
	c := harness.New(t, opts)
	for i, n := range c.Nodes {
		n.Peer = peers[i]
	}
	return c
}

// TestWriteKilledCluster is the generator of killedFile. Its nodes have no certificates, which would expire.
func TestWriteKilledCluster(t *testing.T) {
	needsWrite(t)
	dir := t.TempDir()
	c := newStoredCluster(t, harness.BinaryOfRelease(t, killedRelease.version), dir)
	for _, n := range c.Nodes {
		if err := os.Mkdir(n.Data, 0o700); err != nil {
			t.Fatal(err)
		}
		n.Start()
	}
	c.WaitInSync(c.Zones()...)
	written := killUnderLoad(t, c)
	for _, n := range c.Nodes {
		removeSpareSegments(t, n.Data)
	}
	pack(t, killedRelease.file(killedFile), dir, written)
}

func unpackKilledCluster(t *testing.T) (*harness.Cluster, ledger) {
	dir := t.TempDir()
	written := unpack[ledger](t, killedRelease.file(killedFile), dir)
	return newStoredCluster(t, harness.Binary(t), dir), written
}

// TestKilledClusterUpgrades is TestStopAllUpgrade on stored directories, so it needs no released binary.
//
//tier:processes
func TestKilledClusterUpgrades(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c, written := unpackKilledCluster(t)
	startAs(harness.Binary(t), c.Nodes...)
	completeUpgrade(t, c, written)
}

// TestCrashDuringRaise kills nodes when the first leader has written the raise to its log. No node can sync that entry,
// so none has applied it.
//
//tier:processes leader
func TestCrashDuringRaise(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, victims := range []string{"leader", "all"} {
		t.Run(victims, func(t *testing.T) {
			c, written := unpackKilledCluster(t)
			holds := map[*harness.Node]*harness.SyncHold{}
			for _, n := range c.Nodes {
				holds[n] = holdAtRaise(n)
				n.Start()
			}
			logged := func(n *harness.Node, text string) bool { return logTail{node: n}.has(text) }
			var killed []*harness.Node
			harness.Until(t, 30*time.Second, "a leader to write the raise", func() error {
				for n, hold := range holds {
					if hold.Holding() && logged(n, "raising the feature level") {
						killed = []*harness.Node{n}
						return nil
					}
				}
				return errors.New("none has")
			})
			if victims == "all" {
				killed = c.Nodes
			}
			for _, n := range killed {
				n.Kill()
			}
			if slices.ContainsFunc(c.Nodes, func(n *harness.Node) bool { return logged(n, "open for service") }) {
				t.Fatal("a leader has served before the raise was committed")
			}
			for _, hold := range holds {
				hold.Release()
			}

			if victims == "leader" {
				written.verify(t, c.Leader())
				expectLevel(t, c, feature.Oldest)
			}
			startAs(harness.Binary(t), killed...)
			completeUpgrade(t, c, written)
		})
	}
}

// TestRestoredClusterGrows lets two nodes join the restore of a release's backup, and reads its state from one of them.
func TestRestoredClusterGrows(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	forEachRelease(t, releases[1:], func(t *testing.T, r release) { // the first has no backups
		c := r.restoreCluster(t, harness.Binary(t))
		expectLevel(t, c, max(r.level, feature.Oldest))
		w, joined := startWriters(t, c), c.Nodes[2]
		lead(t, c, joined)
		w.finish(c, joined)
		s := connect(t, joined)
		for _, d := range r.datasets(t) {
			d.compare(s)
		}
	})
}
