package raft

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// lease publishes one message and leases it for a minute.
func lease(t *testing.T, n *Node, topic string) proto.Delivery {
	t.Helper()
	must(t, n, Proposal{Command: publishCommand(topic, "x")})
	r := must(t, n, Proposal{Command: receiveCommand(topic, "g", 1)})
	if len(r.Deliveries) != 1 {
		t.Fatalf("%+v", r)
	}
	return r.Deliveries[0]
}

// Decision 14: the wall clock may step by an hour on any node, at any moment and before a start; no lease ends early
// for it, and none lasts longer.
func TestWallClockSteps(t *testing.T) {
	steps := map[string]time.Duration{"n1": 0, "n2": time.Hour, "n3": -time.Hour}
	c := newCluster(t, func(cfg *Config) {
		step := steps[cfg.Name]
		cfg.test.wall = func() time.Time { return time.Now().Add(step) }
	})
	c.start(founders...)
	c.inSync(3)
	var last int64
	for _, name := range founders {
		c.makeLeader(name)
		d := lease(t, c.node(name), "t-"+name)
		if d.PublishedAt < last {
			t.Errorf("under %s the wall stamps fell from %d to %d", name, last, d.PublishedAt)
		}
		last = d.PublishedAt
		for _, other := range founders {
			r := must(t, c.node(other), Proposal{Command: receiveCommand("t-"+name, "g", 1)})
			if len(r.Deliveries) != 0 {
				t.Errorf("leased under %s, given again through %s", name, other)
			}
		}
	}
	// All nodes down, and an hour passes by the wall clock of all.
	d := lease(t, c.node("n1"), "down")
	for _, name := range founders {
		c.stop(name)
		steps[name] += time.Hour
	}
	c.start(founders...)
	c.inSync(3)
	n := c.node(c.leader())
	if r := must(t, n, Proposal{Command: receiveCommand("down", "g", 1)}); len(r.Deliveries) != 0 {
		t.Error("a lease ended while no node ran")
	}
	a := must(t, n, Proposal{Command: ackCommand("down", "g", d)})
	if a.Codes[0] != errs.OK {
		t.Errorf("a receipt within its lease was refused: %v", a.Codes[0])
	}
	c.agree()
}

// The wall clock of the node that leads steps by hours under what is leased, delayed and retained, and the next leader's
// is off the other way. Nothing ends early, nothing lasts, and what is shown never goes back.
//
//tier:slow
func TestWallClockStepsUnderALeader(t *testing.T) {
	off := map[string]*atomic.Int64{"n1": {}, "n2": {}, "n3": {}}
	c := newCluster(t, func(cfg *Config) {
		step := off[cfg.Name]
		cfg.test.wall = func() time.Time { return time.Now().Add(time.Duration(step.Load())) }
	})
	c.start(founders...)
	c.inSync(3)
	publish := func(n *Node, topic string, retention, delay time.Duration) {
		t.Helper()
		p := &proto.Publish{Topic: topic, Messages: []proto.NewMessage{{Retention: retention, Delay: delay, Body: []byte("x")}}}
		must(t, n, Proposal{Command: p.AppendTo(nil)})
	}
	receive := func(n *Node, topic string, lease time.Duration) []proto.Delivery {
		t.Helper()
		r := &proto.Receive{Topic: topic, Group: "g", Max: 10, Visibility: lease}
		return must(t, n, Proposal{Command: r.AppendTo(nil)}).Deliveries
	}
	leased := make(map[string]proto.Delivery)
	var last int64
	for i, step := range []time.Duration{3 * time.Hour, -6 * time.Hour, 5 * time.Minute, -5 * time.Minute} {
		name := founders[i%3]
		c.makeLeader(name)
		n := c.node(name)
		topic := fmt.Sprint("leased-", i)
		publish(n, topic, 2*time.Hour, 0)
		ds := receive(n, topic, time.Hour)
		if len(ds) != 1 {
			t.Fatalf("%+v", ds)
		}
		leased[topic] = ds[0]
		publish(n, "delayed", 2*time.Hour, time.Hour)
		publish(n, "retained", 2*time.Hour, 0)
		// These are over soon, wherever the clock goes.
		publish(n, "soon", time.Hour, 0)
		if ds := receive(n, "soon", time.Second); len(ds) != 1 {
			t.Fatalf("%+v", ds)
		}
		publish(n, "late", time.Hour, time.Second)
		publish(n, "gone", time.Second, 0)

		off[name].Add(int64(step))

		for topic := range leased {
			if ds := receive(n, topic, time.Hour); len(ds) != 0 {
				t.Errorf("step %v: given again within its lease: %+v", step, ds)
			}
		}
		if ds := receive(n, "delayed", time.Hour); len(ds) != 0 {
			t.Errorf("step %v: given before its time: %+v", step, ds)
		}
		if ds := receive(n, "retained", time.Hour); len(ds) != 1 {
			t.Errorf("step %v: a message that is retained for two hours: %+v", step, ds)
		}
		for _, topic := range []string{"soon", "late"} {
			c.eventually(fmt.Sprintf("step %v: %s", step, topic), func() bool {
				ds := receive(n, topic, time.Hour)
				for _, d := range ds {
					if d.PublishedAt < last {
						t.Errorf("step %v: published at %d, something before at %d", step, d.PublishedAt, last)
					}
					last = d.PublishedAt
				}
				return len(ds) == 1
			})
		}
		c.eventually(fmt.Sprintf("step %v: the end of a second's retention", step), func() bool {
			a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryBrowse, Topic: "gone", Max: 10})
			if err != nil {
				t.Fatal(err)
			}
			return len(a.Messages) == 0
		})
	}
	for topic, d := range leased {
		if a := must(t, c.node("n2"), Proposal{Command: ackCommand(topic, "g", d)}); a.Codes[0] != errs.OK {
			t.Errorf("%s: a receipt within its lease was refused: %v", topic, a.Codes[0])
		}
	}
	c.agree()
}

// The virtual clock advances both clocks through the log, on all nodes alike, and only where it was asked for.
func TestVirtualClock(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.VirtualClock = true })
	c.start(founders...)
	c.inSync(3)
	n := c.node(c.follower())
	first := lease(t, n, "t")
	advance := &proto.Advance{By: 2 * time.Minute}
	must(t, n, Proposal{Command: advance.AppendTo(nil)})
	again := must(t, n, Proposal{Command: receiveCommand("t", "g", 1)})
	if len(again.Deliveries) != 1 || again.Deliveries[0].Count != 2 {
		t.Fatalf("two minutes later a lease of one minute stands: %+v", again)
	}
	stale := must(t, n, Proposal{Command: ackCommand("t", "g", first)})
	if stale.Codes[0] == errs.OK {
		t.Fatal("the stale receipt was accepted")
	}
	// Another leader goes on from there.
	c.makeLeader(n.cfg.Name)
	second := lease(t, n, "u")
	if second.PublishedAt < first.PublishedAt+2*time.Minute.Milliseconds() {
		t.Fatalf("wall time went back: %d, then %d", first.PublishedAt, second.PublishedAt)
	}
	c.agree()
}

// A clock that is not virtual is not advanced.
func TestRealClockIsNotAdvanced(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	advance := &proto.Advance{By: 2 * time.Minute}
	_, err := c.node("n1").Propose(testContext(t), Proposal{Command: advance.AppendTo(nil)})
	if errs.CodeOf(err) != errs.Unsupported {
		t.Fatalf("got %v", err)
	}
}

// Commands that are not for clients are refused before anything happens.
func TestCommandsThatAreNotForClients(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	n := c.node(c.leader())
	before := n.Status().AppliedIndex
	for _, cmd := range []proto.Command{
		&proto.Init{ClusterID: "x"}, &proto.OpenSession{Node: "n1.x"}, &proto.Shrink{Node: n.id}, &proto.Expand{Node: n.id},
	} {
		_, err := n.Propose(testContext(t), Proposal{Command: cmd.AppendTo(nil)})
		if e := errs.From(err); err == nil || e.Code != errs.BadRequest {
			t.Errorf("%T: %v", cmd, err)
		}
	}
	for _, cmd := range [][]byte{nil, {0}, {255, 255}, {4, 1, 2}} {
		if _, err := n.Propose(testContext(t), Proposal{Command: cmd}); errs.CodeOf(err) != errs.BadRequest {
			t.Errorf("% x: %v", cmd, err)
		}
	}
	if after := n.Status().AppliedIndex; after != before {
		t.Errorf("they left entries: %d to %d", before, after)
	}
}
