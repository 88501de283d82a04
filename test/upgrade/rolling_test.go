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
//tier:processes (0.11.0|LATEST)
func TestRollingUpgrade(t *testing.T) {
	testenv.Integration(t)
	forEachRelease(t, rollingReleases, testRollingUpgrade)
}

// pace halves the default load, because the releases run in parallel.
const pace = 40 * time.Millisecond

func testRollingUpgrade(t *testing.T, r release) {
	released, current := harness.BinaryOfRelease(t, r.version), harness.Binary(t)
	home := startHome(t, r)
	c := r.start(t, 3, home.flag())
	home.stop(connect(t, c.Leader()))
	runs := 0
	// useEveryNode sends the requests that take their own way to the leader, whichever binary each of the two runs.
	useEveryNode := func(stage string) {
		for _, n := range c.Nodes {
			s := connect(t, n)
			(&dataset{Name: "rolling"}).useValkey(s, runs)
			runs++
			home.deferMessage(s, stage+" "+n.ID)
			s.close()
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

	// A new node follows, leads, and goes back to the release with what it has stored.
	followers, leader := c.Followers()
	restart(followers[0], current)
	useEveryNode("old leader")
	lead(t, c, followers[0])
	settle()
	useEveryNode("new leader")
	load.Finish() // populate moves the clock, which would end the workload's leases early
	loseMessages(connect(t, followers[0]))
	datasets = append(datasets, populate(connect(t, followers[1]), "mixed"))
	s := connect(t, followers[0])
	addRetries(s, 2*cleanupStep)
	beginCleanup(s)
	expectCleanup(s, 2*cleanupStep)
	c.EqualHashes()
	for _, d := range datasets {
		d.record(connect(t, followers[1]))
	}
	load = workload.Start(t, c, workload.Options{Topic: "second", Seed: harness.Seed(t), Timeout: time.Minute, Pace: pace})
	lead(t, c, leader)
	settle()
	restart(followers[0], released)

	for _, n := range followers {
		restart(n, current)
	}
	early := connect(t, followers[0])
	if a := early.http.Do(t.Context(), "POST", "/v1/cluster/finalize", nil, nil); featureLevel(early) != r.level {
		t.Fatalf("the feature level rose while %s runs the release: %v", leader.ID, a)
	}
	if r.level < feature.Max {
		finalize := exec.CommandContext(t.Context(), current, "cluster", "finalize", "--server", followers[0].URL())
		finalize.Env = append(harness.Environment(), "TERCET_TOKEN="+adminToken)
		if out, err := finalize.CombinedOutput(); err != nil || !strings.Contains(string(out), "until you upgrade "+leader.ID) {
			t.Errorf("finalize does not name the old node: %v\n%s", err, out)
		}
	}
	restart(leader, current)
	s = connect(t, leader)
	s.cli("cluster finalize")
	settle()
	if level := featureLevel(s); level != feature.Max {
		t.Errorf("feature level %d after finalize, want %d", level, feature.Max)
	}
	useEveryNode("finalized")
	if r.level < feature.Max {
		expectLockedOut(t, followers[0], released)
	}

	load.Recorder.Mark("kill all")
	killAll(c)
	startAs(current, c.Nodes...)
	settle()
	load.Finish()

	for _, n := range c.Nodes {
		for _, d := range datasets {
			d.compare(connect(t, n))
		}
	}
	use(connect(t, followers[0]), datasets...)
	c.EqualHashes()
	home.expectRelocation(t)
}

// expectLockedOut checks that a release does not start on the data of a finalized node, and leaves the node stopped.
func expectLockedOut(t *testing.T, n *harness.Node, released string) {
	n.Stop()
	startAs(released, n)
	expectExit(t, n, "feature level")
}

// loseMessages makes messages leave their groups unacknowledged, once the clock has moved by two minutes.
// The state hash covers how they are counted.
func loseMessages(s *session) {
	s.call("PUT /v1/topics/lost/groups/dropping", `{"settings":{"maxDeliveries":1}}`)
	s.call("PUT /v1/topics/lost/groups/idle", `{}`)
	s.publish("lost", "expires", "Vqs-Retention-Seconds", "60", concurrencyKey, "k")
	s.receive("lost", "coalescing", 1, nil)
	s.call("PATCH /api/v3/topic/lost/consumer/dropping/lease/"+s.receive("lost", "dropping", 1, nil)[0].Receipt, `{"release":true,"visibilityTimeoutSeconds":0}`)
	s.publish("lost", "outlives", concurrencyKey, "k")
	s.receive("lost", "coalescing", 1, nil)
}
