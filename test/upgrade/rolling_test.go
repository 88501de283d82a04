package upgrade

import (
	"testing"
	"time"

	"tercet.dev/tercet/internal/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// TestRollingUpgrade follows the operating guide under load. The workload checks its history, and compares the state
// hashes of old and new nodes while they run side by side.
func TestRollingUpgrade(t *testing.T) {
	testenv.Integration(t)
	released, current := harness.BinaryOfRelease(t, "ca8bacb"), harness.Binary(t)
	c := startReleased(t, 3)
	datasets := []*dataset{populate(connect(t, c.Leader()), "released")}
	load := workload.Start(t, c, workload.Options{Seed: harness.Seed(t), Timeout: time.Minute})
	settle := func() {
		t.Helper()
		c.WaitInSync(c.Zones()...)
		load.WaitPublished(100)
	}
	restart := func(n *harness.Node, binary string) {
		t.Helper()
		load.Recorder.Mark("restart %s with %s", n.ID, binary)
		n.Stop()
		n.Binary = binary
		n.Start()
		settle()
	}
	lead := func(n *harness.Node) {
		t.Helper()
		if c.Leader() != n {
			connect(t, n).cli("cluster transfer " + n.ID)
		}
		settle()
	}

	// A new node follows, leads, and goes back to the release with what it has stored.
	followers, leader := c.Followers()
	restart(followers[0], current)
	lead(followers[0])
	load.Finish() // populate moves the clock, which would end the workload's leases early
	datasets = append(datasets, populate(connect(t, followers[1]), "mixed"))
	c.EqualHashes()
	for _, d := range datasets {
		d.record(connect(t, followers[1]))
	}
	load = workload.Start(t, c, workload.Options{Topic: "second", Seed: harness.Seed(t), Timeout: time.Minute})
	lead(leader)
	restart(followers[0], released)

	for _, n := range followers {
		restart(n, current)
	}
	early := connect(t, followers[0])
	if a := early.http.Do(t.Context(), "POST", "/v1/cluster/finalize", nil, nil); featureLevel(early) != releasedLevel {
		t.Fatalf("the feature level rose while %s runs the release: %v", leader.ID, a)
	}
	restart(leader, current)
	s := connect(t, leader)
	s.cli("cluster finalize")
	settle()
	if level := featureLevel(s); level <= releasedLevel {
		t.Errorf("feature level %d after finalize, want more than %d", level, releasedLevel)
	}

	load.Recorder.Mark("kill all")
	for _, n := range c.Nodes {
		n.Kill()
	}
	for _, n := range c.Nodes {
		n.Start()
	}
	settle()
	load.Finish()

	for _, n := range c.Nodes {
		for _, d := range datasets {
			d.compare(connect(t, n))
		}
	}
	use(connect(t, followers[0]), datasets...)
	c.EqualHashes()
}

// releasedLevel is the highest feature level of the release.
const releasedLevel = 2

func featureLevel(s *session) int {
	return decode[struct{ FeatureLevel int }](s.t, s.call("GET /v1/cluster", "")).FeatureLevel
}
