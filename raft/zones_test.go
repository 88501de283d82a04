package raft

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/insync"
)

// One zone away: in-sync goes on with two, all is refused with nothing stored; back, it is three again.
func TestZoneAwayAndBack(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, away := c.roles()
	c.eventually("a publish in three zones", func() bool { // a stall may take one away for a moment
		return must(t, c.node(lead), Proposal{Command: publishCommand("a", "three")}).Zones == 3
	})
	c.allZones(c.node(lead), 3)
	c.stop(away)
	// The publish that runs into the gap is acknowledged as soon as the set has shrunk: the port refuses.
	if r := must(t, c.node(lead), Proposal{Command: publishCommand("a", "two")}); r.Zones != 2 {
		t.Fatalf("zones %d", r.Zones)
	}
	c.inSync(2)
	before := c.node(lead).Status().AppliedIndex
	for _, name := range founders {
		if name == away {
			continue
		}
		_, err := c.node(name).Propose(testContext(t), Proposal{Command: publishCommand("b", "refused"), Require: AllZones})
		e, ok := errors.AsType[*errs.Error](err)
		if !ok || e.Code != errs.ZonesUnavailable || e.Outcome() != errs.None || e.RetryAfter <= 0 {
			t.Fatalf("all with a zone away, through %s: %v", name, err)
		}
	}
	if c.holdsSince(c.node(lead), before, "refused") {
		t.Fatal("the log holds a publish that was refused")
	}
	c.start(away)
	c.inSync(3)
	c.allZones(c.node(away), 3)
	c.agree()
}

// The other side of the race: the zone goes after the publish was proposed. It cannot be called failed.
func TestAllWithAZoneLostAfterProposing(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.ZoneTimeout = time.Hour }) // the leader stays
	n, away := c.node("n1"), "n3"
	// The set is kept complete by hand: nobody proposes the shrink.
	probe(n).Policy((*insync.Policy).Follow)
	c.stop(away)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := n.Propose(ctx, Proposal{Command: publishCommand("a", "x"), Require: AllZones})
		result <- err
	}()
	c.eventually("the publish to be applied", func() bool {
		a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryTopic, Topic: "a"})
		return err == nil && len(a.Topics) == 1 && a.Topics[0].Next == 1
	})
	unknown := func(err error) {
		t.Helper()
		if e, ok := errors.AsType[*errs.Error](err); !ok || e.Code != errs.OutcomeUnknown || e.Outcome() != errs.Unknown {
			t.Fatalf("got %v", err)
		}
	}
	cancel() // its time is over
	unknown(<-result)
	// Nor does it hold its number until its time is over once the set has shrunk.
	c.eventually("nothing to wait for the zone", func() bool { n.replica.Service.Advance(); return n.replica.Service.AwaitingZones() == 0 })
	second := make(chan error, 1)
	n.Submit(Proposal{Command: publishCommand("a", "y"), Require: AllZones}, func(_ Reply, err error) { second <- err })
	c.eventually("the second publish to wait for it", func() bool { return n.replica.Service.AwaitingZones() > 0 })
	voters := n.replica.Voters()
	probe(n).Policy(func(p *insync.Policy) { p.Lead(n.now(), voters, nil) })
	unknown(<-second)
	// It was committed all the same.
	got := must(t, n, Proposal{Command: receiveCommand("a", "g", 1)})
	if len(got.Deliveries) != 1 {
		t.Fatalf("%+v", got)
	}
	c.eventually("nothing waiting for the lost zone", func() bool { n.replica.Service.Advance(); return n.sessions.Outstanding() == 0 })
}

func TestReplayedDropsDoNotDelayAZone(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.ZoneTimeout = time.Hour })
	leader := c.node("n1")
	c.inSync(3)
	probe(leader).Policy((*insync.Policy).Follow)
	flapping := c.node("n3").id
	for i := range 7 {
		epoch := leader.replica.Engine.InSync().Epoch
		changes := []proto.Command{&proto.Shrink{Node: flapping, Epoch: epoch}, &proto.Expand{Node: flapping, Epoch: epoch}}
		leader.replica.Service.Urge(changes[i%2], nil)
		c.eventually("the change", func() bool { return c.node("n2").replica.Engine.InSync().Epoch > epoch })
	}
	must(t, leader, Proposal{Command: publishCommand("a", "records that the changes are committed")})
	c.stop("n2")
	c.start("n2")
	c.eventually("the replay", func() bool { return c.node("n2").replica.Engine.InSync().Epoch == leader.replica.Engine.InSync().Epoch })
	probe(c.node("n2")).Policy(func(p *insync.Policy) {
		defer p.Follow()
		now, self, voters := time.Now(), c.node("n2").id, []insync.Voter{{ID: flapping, Match: 1, Connected: true}}
		p.Lead(now, nil, nil)
		p.Step(now, self, 1, voters)
		if change, _ := p.Step(now.Add(2*time.Second), self, 1, voters); change.Node != flapping {
			t.Errorf("after 2 s: %+v", change)
		}
	})
}

// Durability all as the node's default.
func TestDurabilityAll(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Durability = All })
	c.start(founders...)
	c.inSync(3)
	lead, away := c.roles()
	c.eventually("a publish to be taken", func() bool {
		r, err := c.node(lead).Propose(testContext(t), Proposal{Command: publishCommand("a", "x")})
		if err == nil && r.Zones != 3 {
			t.Fatalf("zones %d", r.Zones)
		}
		return err == nil
	})
	c.stop(away)
	c.inSync(2)
	_, err := c.node(lead).Propose(testContext(t), Proposal{Command: publishCommand("a", "y")})
	if errs.CodeOf(err) != errs.ZonesUnavailable {
		t.Fatalf("got %v", err)
	}
	// Leases and acknowledgements wait for a majority only.
	got := must(t, c.node(lead), Proposal{Command: receiveCommand("a", "g", 10)})
	if len(got.Deliveries) != 1 {
		t.Fatalf("%+v", got)
	}
	must(t, c.node(lead), Proposal{Command: ackCommand("a", "g", got.Deliveries...)})
	exec := proto.Exec{Ops: []proto.ExecOp{{Command: &proto.StreamAck{Key: "a", Group: "g", IDs: []proto.StreamID{got.Deliveries[0].Stream}}}}}
	must(t, c.node(lead), Proposal{Command: exec.AppendTo(nil)})
}

// The node that was given a publish says what its acknowledgement requires, whoever leads.
func TestDurabilityIsTheNodes(t *testing.T) {
	strict := "n1"
	c := newCluster(t, func(cfg *Config) {
		if cfg.Name == strict {
			cfg.Durability = All
		}
	})
	c.start(founders...)
	c.inSync(3)
	lax := "n2"
	c.stop("n3")
	c.inSync(2)
	for _, lead := range []string{strict, lax} {
		c.makeLeader(lead)
		c.eventually("a refusal under "+lead, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := c.node(strict).Propose(ctx, Proposal{Command: publishCommand("a", "x")})
			switch errs.CodeOf(err) {
			case errs.ZonesUnavailable:
				return true
			case errs.OutcomeUnknown, errs.NoLeader, errs.NotLeader:
				// It went to the former leader first: who repeats a command cannot be told that nothing happened.
				return false
			}
			t.Fatalf("under %s, durability all of %s with a zone away: %v", lead, strict, err)
			return false
		})
		if r := must(t, c.node(lax), Proposal{Command: publishCommand("a", "x")}); r.Zones != 2 {
			t.Errorf("under %s, durability in-sync of %s: %d zones", lead, lax, r.Zones)
		}
		must(t, c.node(strict), Proposal{Command: publishCommand("a", "x"), Require: InSyncZones})
	}
}

// OnlyMajority does not wait for the third zone, even while it counts as in sync. Whoever asks for all still gets it.
func TestOnlyMajority(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.Durability, cfg.ZoneTimeout = OnlyMajority, time.Hour })
	n, away := c.node("n1"), "n3"
	c.allZones(n, 3)
	// As above: nobody proposes the shrink.
	probe(n).Policy((*insync.Policy).Follow)
	c.stop(away)
	// What is counted in the reply is known for certain, which may be less than what the commit implies.
	if r := must(t, n, Proposal{Command: publishCommand("a", "y")}); r.Zones < 1 || r.Zones > 2 {
		t.Fatalf("zones %d", r.Zones)
	}
	if set := n.Status().InSync; len(set) != 3 {
		t.Fatalf("in sync: %v", set)
	}
}

// setZones sets the intended number of zones, through an election if there is one.
func (c *cluster) setZones(via *Node, zones int) {
	c.t.Helper()
	c.eventually("the intended zones to be set", func() bool { return via.SetIntendedZones(testContext(c.t), zones) == nil })
}

// refusesAll checks that a node refuses durability all for lack of a third zone, and accepts in-sync.
func (c *cluster) refusesAll(name string, voters int) {
	c.t.Helper()
	c.inSync(voters)
	n := c.node(name)
	c.eventually("a refusal", func() bool {
		r, err := n.Propose(testContext(c.t), Proposal{Command: publishCommand("a", "x"), Require: AllZones})
		if err == nil {
			c.t.Fatalf("durability all succeeded with %d zones", r.Zones)
		}
		return errs.CodeOf(err) == errs.ZonesUnavailable && strings.Contains(err.Error(), fmt.Sprintf("%d of its 3 intended zones", voters))
	})
	must(c.t, n, Proposal{Command: publishCommand("a", "x")})
	c.eventually("a degraded cluster", func() bool { s := n.Status(); return s.IntendedZones == 3 && s.Health == Degraded })
}

// Durability all requires the intended zones through a replacement, a restart and a recovery, until an operator lowers
// the number.
func TestAllRequiresTheIntendedZones(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	if err := c.node("n1").SetIntendedZones(testContext(t), 2); errs.CodeOf(err) != errs.Precondition {
		t.Fatalf("fewer zones than voters: %v", err)
	}
	c.stop("n3")
	c.members(c.node("n1").ReplaceMember, "n3")
	c.refusesAll("n1", 2)
	c.refusesAll("n2", 2)
	c.stop("n1")
	c.stop("n2")
	if _, err := Recover(c.dirs["n1"], true); err != nil {
		t.Fatal(err)
	}
	c.start("n1")
	c.refusesAll("n1", 1)
	c.setZones(c.node("n1"), 1)
	c.stop("n1")
	c.start("n1")
	c.allZones(c.node("n1"), 1)
	if s := c.node("n1").Status(); s.IntendedZones != 1 || s.Health != Healthy || s.Hint != "" {
		t.Fatalf("after lowering: %+v", s)
	}
}

// A zone that keeps up lacks something for two syncs at times, so it is not taken for silent before they are over.
func TestZonesHaveTimeForSyncs(t *testing.T) {
	const sync = 100 * time.Millisecond
	m := newMachines(1)
	c := ruled(t, m.use)
	n := c.node("n1")
	m.logs["n1"].SetSyncLatency(func() time.Duration { return sync })
	c.eventually("more time for zones", func() bool {
		must(t, n, Proposal{Command: publishCommand("t", "x")})
		var timeout time.Duration
		probe(n).Policy(func(p *insync.Policy) { timeout = p.Timeout })
		return timeout > n.cfg.ZoneTimeout+sync
	})
}
