package raft

import (
	"context"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// A node that has brought nothing in while the virtual clock went on for longer than a session may be silent is served
// as always, and so is a receive that waited meanwhile.
func TestAdvanceIsNotSilence(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.VirtualClock = true })
	c.start(founders...)
	c.inSync(3)
	lead := c.leader()
	type waiter struct {
		name  string
		reply chan Reply
	}
	var waiters []waiter
	for _, name := range founders {
		must(t, c.node(name), Proposal{Command: publishCommand("wait-"+name, "x")})
		must(t, c.node(name), Proposal{Command: receiveCommand("wait-"+name, "g", 1)})
		w := waiter{name, make(chan Reply, 1)}
		waiters = append(waiters, w)
		parked := c.parked()
		go func() {
			r, err := c.node(name).Propose(testContext(t), Proposal{Command: receiveCommand("wait-"+name, "g", 1), Wait: testTimeout})
			if err != nil {
				t.Errorf("waiting through %s: %v", name, err)
			}
			w.reply <- r
		}()
		c.eventually("the receive to park", func() bool { return c.parked() > parked })
	}
	ids := make(map[string]proto.SessionID)
	for _, name := range founders {
		ids[name] = c.node(name).sessions.ID()
	}
	advance := &proto.Advance{By: 700 * time.Second}
	must(t, c.node(lead), Proposal{Command: advance.AppendTo(nil)})
	// The leases of a minute are over.
	for _, w := range waiters {
		if r := <-w.reply; len(r.Deliveries) != 1 || r.Deliveries[0].Count != 2 {
			t.Errorf("waiting through %s: %+v", w.name, r)
		}
	}
	for _, name := range founders {
		must(t, c.node(name), Proposal{Command: publishCommand("after", name)})
		if id := c.node(name).sessions.ID(); id != ids[name] {
			t.Errorf("%s has another session, %d after %d", name, id, ids[name])
		}
	}
	c.agree()
}

// A node whose session the cluster has closed opens another one and brings its next command in there.
func TestClosedSessionIsReopened(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, follower := c.roles()
	for _, name := range []string{lead, follower} {
		n := c.node(name)
		must(t, n, Proposal{Command: publishCommand("before", name)})
		// What closes a session: another opening of its node, or silence.
		opening := &proto.OpenSession{Node: n.id, Nonce: 4711}
		c.eventually("the session to be closed", func() bool { // unless the leader changes
			closed := make(chan bool, 1)
			c.node(c.leader()).replica.Service.Urge(opening, func(applied bool) { closed <- applied })
			return <-closed
		})
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout/2)
		r, err := n.Propose(ctx, Proposal{Command: publishCommand("after", name)})
		cancel()
		if err != nil || r.Code != errs.OK {
			t.Fatalf("through %s: %v, %v", name, r.Code, err)
		}
	}
	c.agree()
}

// An idle node keeps its session alive.
func TestIdleSessionIsKeptAlive(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.test.keepAlive = 20 * time.Millisecond })
	c.start(founders...)
	c.inSync(3)
	for _, name := range founders {
		n := c.node(name)
		from := n.sessions.LowestNumber()
		c.eventually(name+" to keep its session alive", func() bool { return n.sessions.LowestNumber() >= from+3 })
	}
}
