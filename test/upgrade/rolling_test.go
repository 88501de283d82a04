package upgrade

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// TestRollingUpgrade follows the operating guide under load. The workload checks its history, and compares the state
// hashes of old and new nodes while they run side by side.
//
//tier:processes LATEST
func TestRollingUpgrade(t *testing.T) {
	testenv.Integration(t)
	forEachRelease(t, releases, testRollingUpgrade)
}

// pace halves the default load, because the releases run in parallel.
const pace = 40 * time.Millisecond

func testRollingUpgrade(t *testing.T, r release) {
	released, current := harness.BinaryOfRelease(t, r.version), harness.Binary(t)
	var c *harness.Cluster
	var home *home
	// useLevel3 uses what needs feature level 3 on every node, whichever binary it and the leader run.
	useLevel3 := func(stage string) {}
	if r.level < feature.Level3 {
		c = r.start(t, 3)
	} else {
		home = startHome(t, r)
		c = r.start(t, 3, home.flag())
		home.stop(connect(t, c.Leader()))
		runs := 0
		useLevel3 = func(stage string) {
			for _, n := range c.Nodes {
				s := connect(t, n)
				(&dataset{Name: "rolling"}).useValkey(s, runs)
				runs++
				home.deferMessage(s, stage+" "+n.ID)
				s.close()
			}
		}
	}
	datasets := []*dataset{populate(connect(t, c.Leader()), "released")}
	load := workload.Start(t, c, workload.Options{Seed: harness.Seed(t), Timeout: time.Minute, Pace: pace})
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
	useLevel3("old leader")
	lead(followers[0])
	useLevel3("new leader")
	load.Finish() // populate moves the clock, which would end the workload's leases early
	loseMessages(connect(t, followers[0]))
	datasets = append(datasets, populate(connect(t, followers[1]), "mixed"))
	if r.level >= feature.Level8 {
		s := connect(t, followers[0])
		addRetries(s, 2*cleanupStep)
		beginCleanup(s)
		expectCleanup(s, 2*cleanupStep)
	}
	c.EqualHashes()
	for _, d := range datasets {
		d.record(connect(t, followers[1]))
	}
	load = workload.Start(t, c, workload.Options{Topic: "second", Seed: harness.Seed(t), Timeout: time.Minute, Pace: pace})
	lead(leader)
	restart(followers[0], released)

	for _, n := range followers {
		restart(n, current)
	}
	early := connect(t, followers[0])
	if a := early.http.Do(t.Context(), "POST", "/v1/cluster/finalize", nil, nil); featureLevel(early) != r.level {
		t.Fatalf("the feature level rose while %s runs the release: %v", leader.ID, a)
	}
	if r.level >= feature.Level6 && r.level < feature.Max {
		finalize := exec.CommandContext(t.Context(), current, "cluster", "finalize", "--server", followers[0].URL())
		finalize.Env = append(harness.Environment(), "TERCET_TOKEN="+adminToken)
		if out, err := finalize.CombinedOutput(); err != nil || !strings.Contains(string(out), "until you upgrade "+leader.ID) {
			t.Errorf("finalize does not name the old node: %v\n%s", err, out)
		}
	}
	restart(leader, current)
	s := connect(t, leader)
	s.cli("cluster finalize")
	settle()
	if level := featureLevel(s); level != feature.Max {
		t.Errorf("feature level %d after finalize, want %d", level, feature.Max)
	}
	useLevel3("finalized")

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
	if home != nil {
		home.expectRelocation(t)
	}
}

// loseMessages makes messages leave their groups unacknowledged, once the clock has moved by two minutes. Feature level 4
// accounts for them, so a node that did so earlier would have another state hash than the release.
func loseMessages(s *session) {
	s.call("PUT /v1/topics/lost/groups/dropping", `{"settings":{"maxDeliveries":1}}`)
	s.call("PUT /v1/topics/lost/groups/idle", `{}`)
	s.publish("lost", "expires", "Vqs-Retention-Seconds", "60", concurrencyKey, "k")
	s.receive("lost", "coalescing", 1, nil)
	s.call("PATCH /api/v3/topic/lost/consumer/dropping/lease/"+s.receive("lost", "dropping", 1, nil)[0].Receipt, `{"release":true,"visibilityTimeoutSeconds":0}`)
	s.publish("lost", "outlives", concurrencyKey, "k")
	s.receive("lost", "coalescing", 1, nil)
}
