package raft

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/internal/replica"
)

// In these tests leaders change when the test says so (testHooks.raftTimeout), and what is told to a node, or applied by it,
// is held up where it matters. Each rule is kept once, and broken once: then the same scenario has to show what the rule
// is for.

// ruled starts a cluster that n1 leads for as long as nobody else is elected. Its disks are in memory: a real one that
// stands still for a moment would depose the leader.
func ruled(t *testing.T, tweak func(*Config)) *cluster {
	m := newMachines(1)
	m.shortLog = true
	c := newCluster(t, func(cfg *Config) {
		m.use(cfg)
		cfg.WALSegmentSize, cfg.test.raftTimeout = 4<<20, time.Hour
		if tweak != nil {
			tweak(cfg)
		}
	})
	c.start(founders...)
	c.elect("n1", "n2")
	c.inSync(3)
	// The followers open four client sessions. If a test cut off the leader with those in one entry, the
	// batcher would wait for that entry or for twice as many commands, and log nothing more.
	for _, n := range c.all() {
		c.eventually("open client sessions", n.sessions.IsOpen)
		must(t, n, Proposal{Command: (&proto.Tick{}).AppendTo(nil)}) // follows any repeated request to open one
	}
	return c
}

// elect makes a node leader with the vote of another.
func (c *cluster) elect(name, voter string) {
	c.t.Helper()
	// On a busy machine it may refuse to campaign, and a vote that is lost is not asked for again: then the other has to
	// campaign in between.
	for next, other := name, voter; ; next, other = other, next {
		n := c.node(next)
		if err := probe(c.node(other)).AskToCampaign(n.id); err != nil {
			c.t.Logf("%s does not campaign: %v", next, err)
		}
		again := time.Now().Add(10 * time.Second)
		c.eventually(next+" to lead", func() bool { return n.replica.Raft.State() == hraft.Leader || time.Now().After(again) })
		if next == name && n.replica.Raft.State() == hraft.Leader {
			return
		}
		// A new leader appends entries. Without them the other node would lose again, in every round.
		c.eventually(other+" to catch up", func() bool {
			_, open := n.Leading()
			return open && c.node(other).replica.Log.Last() >= n.replica.Log.Last() || time.Now().After(again)
		})
	}
}

// propose is must, beside the test.
func propose(t *testing.T, n *Node, p Proposal) <-chan Reply {
	done := make(chan Reply, 1)
	go func() {
		r, err := n.Propose(testContext(t), p)
		if err != nil {
			t.Errorf("proposing through %s: %v", n.cfg.Name, err)
		}
		done <- r
	}()
	return done
}

// count reads how many messages a topic has been given.
func count(t *testing.T, n *Node, topic string) uint64 {
	t.Helper()
	a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryTopic, Topic: topic})
	if err != nil || len(a.Topics) != 1 {
		t.Errorf("%+v, %v", a, err)
		return 0
	}
	return a.Topics[0].Next
}

// R4: a publish is acknowledged when the disks of the zones it requires have it, though a majority is enough to apply it.
func TestRuleOfAcknowledging(t *testing.T) {
	for _, require := range []Require{InSyncZones, AllZones} {
		for _, kept := range []bool{true, false} {
			t.Run(fmt.Sprintf("all=%t/kept=%t", require == AllZones, kept), func(t *testing.T) {
				w := newNetwork(t)
				c := ruled(t, func(cfg *Config) { w.use(cfg); cfg.ZoneTimeout, cfg.test.noWatermark = time.Hour, !kept })
				lead, last := c.node("n1"), c.node("n3")
				w.hold(link{"n1", "n3"})
				acked := propose(t, lead, Proposal{Command: publishCommand("t", "x"), Require: require})
				if kept {
					c.eventually("the publish to wait for n3", func() bool { return lead.replica.Service.AwaitingZones() == 1 })
					w.hold()
				}
				r := <-acked
				at := last.replica.Log.Position(r.Index) // what the store says of itself lags behind its disk
				if there := last.replica.Log.Last() >= r.Index && at <= last.wal.Durable(); there != kept {
					t.Errorf("acknowledged, and on the third disk: %t", there)
				}
			})
		}
	}
}

// R4, while leadership moves: for a moment raft knows no leader, and the old one's service is still open. What waits there for
// a disk is taken back, and not acknowledged for that.
func TestRuleOfAcknowledgingWithoutALeader(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, func(cfg *Config) { w.use(cfg); cfg.ZoneTimeout = time.Hour })
	lead, last := c.node("n1"), c.node("n3")
	w.hold(link{"n1", "n3"})
	acked := make(chan Reply, 1)
	lead.Submit(Proposal{Command: publishCommand("t", "x"), Require: InSyncZones}, func(r Reply, err error) {
		if err != nil {
			t.Error(err)
		}
		acked <- r
	})
	c.eventually("the publish to wait for n3", func() bool { return lead.replica.Service.AwaitingZones() == 1 })
	lead.sessions.SetRoute(proposal.Route{})
	lead.replica.Service.Advance()
	select {
	case r := <-acked:
		t.Fatalf("acknowledged with %d zones", r.Zones)
	default:
	}
	w.hold()
	if r := <-acked; r.Code != errs.OK || r.Zones != 3 || last.replica.Log.Last() < r.Index {
		t.Errorf("%v, %d zones", r.Code, r.Zones)
	}
}

// R6: a node that was elected serves when it has applied an entry of its own, and with it all that was acknowledged before.
func TestRuleOfOpening(t *testing.T) {
	for _, kept := range []bool{true, false} {
		t.Run(fmt.Sprintf("kept=%t", kept), func(t *testing.T) {
			// A new leader's commit index can lag until its own entry commits, so waiting for it is no substitute.
			c := ruled(t, func(cfg *Config) { cfg.test.noCommitWait = true })
			next := c.node("n2")
			// It stands still when it has applied the first message, and before it applies the second.
			stopped, release := make(chan struct{}), make(chan struct{})
			stand, goOn := sync.OnceFunc(func() { close(stopped) }), sync.OnceFunc(func() { close(release) })
			t.Cleanup(goOn)
			next.OnKeys(func([]string) {
				stand()
				<-release
			})
			must(t, c.node("n1"), Proposal{Command: publishCommand("t", "first")})
			<-stopped
			must(t, c.node("n1"), Proposal{Command: publishCommand("t", "second")})
			c.elect("n2", "n3")
			if !kept {
				next.replica.Clock.Resume() // counting downtime would wait for the blocked apply
				c.eventually("n2 to take up its leadership", func() bool {
					probe(next).Opened(next.replica.Raft.CurrentTerm())
					return next.replica.OpenTerm() != 0
				})
				if got := count(t, next, "t"); got != 1 {
					t.Errorf("open too early, it has %d messages", got)
				}
				return
			}
			if next.replica.OpenTerm() != 0 {
				t.Error("open with entries that it has not applied")
			}
			got := make(chan uint64, 1)
			go func() { got <- count(t, next, "t") }()
			goOn()
			if n := <-got; n != 2 {
				t.Errorf("%d messages, two were acknowledged", n)
			}
		})
	}
}

// R7: a leader whose process stood still while another was elected goes on where it was. Nothing it says then comes from
// its old state: not what it holds, not that there is nothing, not that a receipt is good.
func TestRuleOfReading(t *testing.T) {
	for _, kept := range []bool{true, false} {
		t.Run(fmt.Sprintf("kept=%t", kept), func(t *testing.T) {
			w := newNetwork(t)
			var asked atomic.Int64
			c := ruled(t, func(cfg *Config) {
				w.use(cfg)
				cfg.ZoneTimeout = 100 * time.Millisecond
				if cfg.Name != "n1" {
					return
				}
				cfg.ZoneTimeout = time.Hour // it proposes nothing by itself
				cfg.test.quorumCheck = func(wait replica.QuorumCheck) replica.QuorumCheck {
					return func(ctx context.Context, since time.Time) error {
						asked.Add(1)
						if !kept {
							return nil
						}
						return wait(ctx, since)
					}
				}
			})
			old, next := c.node("n1"), c.node("n2")
			receive := func(group string, limit int) Proposal {
				r := &proto.Receive{Topic: "t", Group: group, Max: limit, Visibility: time.Hour}
				return Proposal{Command: r.AppendTo(nil)}
			}
			must(t, old, Proposal{Command: publishCommand("t", "one", "two")})
			leased := must(t, old, receive("g", 2)).Deliveries
			if len(leased) != 2 {
				t.Fatalf("%+v", leased)
			}
			w.hold(around("n1")...)
			c.elect("n2", "n3")
			// The next leader takes the first message back and gives it to somebody else, beside a third. A fourth comes,
			// and another group has done with all of them.
			must(t, next, Proposal{Command: publishCommand("t", "three")})
			back := &proto.Settle{Topic: "t", Group: "g", Op: proto.Extend, Receipts: []proto.Receipt{leased[0].Receipt}}
			must(t, next, Proposal{Command: back.AppendTo(nil)})
			if again := must(t, next, receive("g", 2)).Deliveries; len(again) != 2 {
				t.Fatalf("%+v", again)
			}
			must(t, next, Proposal{Command: publishCommand("t", "four")})
			all := must(t, next, receive("h", 10)).Deliveries
			if len(all) != 4 {
				t.Fatalf("%+v", all)
			}
			must(t, next, Proposal{Command: ackCommand("t", "h", all...)})

			if old.replica.OpenTerm() == 0 {
				t.Fatal("the old leader has noticed")
			}
			before := asked.Load()
			counted := make(chan uint64, 1)
			go func() { counted <- count(t, old, "t") }()
			c.eventually("the old leader to start a quorum check", func() bool { return asked.Load() > before })
			polled := propose(t, old, receive("g", 1))
			if !kept {
				if n := <-counted; n != 2 {
					t.Errorf("without a quorum check it counts %d messages", n)
				}
				if r := <-polled; len(r.Deliveries) != 0 {
					t.Errorf("without a quorum check it gives %+v", r.Deliveries)
				}
				return
			}
			last := old.replica.Log.Last()
			acked := propose(t, old, Proposal{Command: ackCommand("t", "g", leased[0])})
			c.eventually("the acknowledgement in its log", func() bool { return old.replica.Log.Last() > last })
			other := propose(t, old, receive("h", 1))
			c.eventually("the receive in its log", func() bool { return old.replica.Log.Last() > last+1 })
			w.hold()
			if n := <-counted; n != 4 {
				t.Errorf("it counts %d messages, four were acknowledged", n)
			}
			if r := <-polled; len(r.Deliveries) != 1 || string(r.Deliveries[0].Body) != "four" {
				t.Errorf("the fourth message was there to be given, and it gives %+v", r.Deliveries)
			}
			if r := <-acked; r.Codes[0] == errs.OK {
				t.Error("it takes the receipt of a lease that has ended")
			}
			if r := <-other; len(r.Deliveries) != 0 {
				t.Errorf("it gives what was acknowledged: %+v", r.Deliveries)
			}
			c.agree()
		})
	}
}
