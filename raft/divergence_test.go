package raft

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/divergence"
)

// fork rolls n2 back to a copy. Only n1, which is left stopped, then has the topic "only".
func (c *repairing) fork() {
	c.makeLeader("n1")
	saved := c.dirs["n2"] + "-copy"
	c.stop("n2")
	c.check(os.CopyFS(saved, os.DirFS(c.dirs["n2"])))
	c.start("n2")
	c.makeLeader("n1")
	c.stop("n3")
	for range 5 {
		must(c.t, c.node("n1"), Proposal{Command: publishCommand("only", "x")})
	}
	c.checkpoint()
	c.stop("n1")
	c.stop("n2")
	c.dirs["n2"] = saved
	c.start("n2", "n3")
	c.write(10)
}

// stopsDiverged waits until a node stops for that reason, and checks that it does not start again.
func (c *repairing) stopsDiverged(name, reason string) {
	c.t.Helper()
	if n := c.node(name); n != nil {
		c.eventually(name+" to stop", func() bool { return n.Err() != nil })
		c.stop(name)
	}
	if err := c.startWith(c.configOf(name)); !errors.As(err, new(divergedError)) || !strings.Contains(err.Error(), reason) {
		c.t.Fatalf("got %v", err)
	}
}

// recoverTopic follows the runbook, and returns the number of messages in a topic of a diverged node.
func (c *repairing) recoverTopic(name, topic string) int {
	_, err := Recover(c.dirs[name], true)
	c.check(err)
	cfg := c.configOf(name)
	cfg.Peers, cfg.test = nil, testHooks{}
	c.check(c.startWith(cfg))
	return len(must(c.t, c.node(name), Proposal{Command: receiveCommand(topic, "rescue", 10)}).Deliveries)
}

func TestCommittedEntriesSurviveALeaderThatLacksThem(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for how, reason := range map[string]string{"start": "a majority", "append": "lacks", "snapshot": "snapshot"} {
		t.Run(how, func(t *testing.T) {
			c := newRepairing(t, nil)
			c.fork()
			if how == "snapshot" {
				c.check(scrubHost{c.node("n2")}.DiscardLog(testContext(t)))
			}
			if how != "start" {
				// Without n3 there is no majority to ask, and n1 itself elects n2.
				c.agree()
				c.stop("n3")
				c.stop("n2")
				c.start("n2", "n1")
			}
			c.stopsDiverged("n1", reason)
			if s := c.node("n2").Status(); !strings.Contains(s.Hint, "n1 has diverged") || s.Nodes[0].InSync {
				t.Errorf("%+v", s)
			}
			if got := c.recoverTopic("n1", "only"); got != 5 {
				t.Errorf("%d of 5 messages are left", got)
			}
		})
	}
}

func TestDivergedNodeIsNotRebuilt(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, pattern := range []string{currentFile, segmentFiles} {
		t.Run(filepath.Dir(pattern), func(t *testing.T) {
			c := newRepairing(t, nil)
			c.fork()
			c.damage("n1", pattern, "flip")
			c.refused("n1", func(*Config) {})
		})
	}
}

func TestLeaderWithAnotherChainStops(t *testing.T) {
	testenv.Integration(t)
	c := newRepairing(t, nil)
	c.makeLeader("n1")
	// The engine takes a stray entry in place of the next one, which must have no waiting caller.
	n := c.node("n1")
	eng := n.replica.Engine
	var eb proto.EntryBuilder
	eb.Reset(eng.Level(), eng.Stamp(), proto.EntryOverhead)
	index, term := eng.Applied()
	_, err := eng.Apply(index+1, term, eb.Bytes(), nil, nil)
	c.check(err)
	var next proto.EntryBuilder
	next.Reset(eng.Level(), eng.Stamp(), proto.EntryOverhead)
	next.Add(0, 0, 0, (&proto.Tick{}).AppendTo(nil))
	n.replica.Raft.Apply(next.Bytes(), 0)
	c.stopsDiverged("n1", "the committed entries differ")
	c.write(1)
	c.inSync(2)
}

func TestScrubComparesStateHashes(t *testing.T) {
	c := newRepairing(t, nil)
	c.inSync(3)
	c.scrubReports("", "n1")
	n1, n2 := c.node("n1"), c.node("n2")
	if pass := scrubStatus(t, n1, "").LastScrub; pass.Damaged > 0 {
		t.Fatalf("%+v", pass)
	}
	c.eventually("the comparison", func() bool { return n1.evidence.StateComparedAt(n2.id) != 0 })
	index := n1.evidence.StateComparedAt(n2.id)
	var hashed divergence.Point
	for _, p := range n2.replica.Points() {
		if p.Index == index && p.State != 0 {
			hashed = p
		}
	}
	if now, hash := n2.StateHash(); hashed.State == 0 || now == index && hash != hashed.State {
		t.Fatalf("n2 recorded %+v, and its hash is %d", hashed, hash)
	}
	hashed.State++
	n2.replica.History.Add(hashed)
	c.stopsDiverged("n2", "the state hashes differ")
	c.scrubReports("n2 has diverged", "n3")
	c.check(n1.Err())
}

func TestWipedFirstNodeKeepsNoSecondCluster(t *testing.T) {
	testenv.Integration(t)
	c := newRepairing(t, nil)
	c.stop("n1")
	c.tweak = func(cfg *Config) { cfg.Peers = nil }
	c.dirs["n1"] += "-empty"
	if err := c.startWith(c.configOf("n1")); err == nil {
		c.stopsDiverged("n1", "second cluster") // a busy machine has delayed the others
	} else if !errors.Is(err, ErrWiped) {
		t.Fatal(err)
	}
	c.stop("n2")
	c.stop("n3")
	if err := c.startWith(c.configOf("n1")); !errors.As(err, new(*StartError)) {
		t.Fatalf("a second start: %v", err)
	}

	// The members return only after it has taken a message.
	c.dirs["n1"] += "-again"
	c.start("n1")
	must(t, c.node("n1"), Proposal{Command: publishCommand("only", "x")})
	c.start("n2")
	c.stopsDiverged("n1", "second cluster")
	if got := c.recoverTopic("n1", "only"); got != 1 {
		t.Errorf("%d messages are left", got)
	}
}
