package raft

import (
	"errors"
	"testing"
)

func (c *cluster) stopsAsRemoved(name string) {
	c.t.Helper()
	n := c.node(name)
	c.eventually(name+" to stop", func() bool { return n.Err() != nil })
	if !errors.Is(n.Err(), ErrRefused) {
		c.t.Fatalf("%s stopped with %v", name, n.Err())
	}
	c.stop(name)
	if err := c.startWith(c.configOf(name)); !errors.Is(err, ErrRefused) {
		c.t.Fatalf("the next start: %v", err)
	}
}

func TestRemovedNodeStops(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, removed := c.roles()
	c.members(c.node(lead).RemoveMember, removed)
	c.stopsAsRemoved(removed)
	must(t, c.node(lead), Proposal{Command: publishCommand("t", "x")})
}

// The node was down when it was replaced, and its successor is a member under the same name.
func TestReplacedNodeStopsWhenItReturns(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, replaced := c.roles()
	c.stop(replaced)
	c.members(c.node(lead).ReplaceMember, replaced)
	cfg := c.configOf(replaced)
	cfg.Dir, cfg.PeerAddr, cfg.Peers, cfg.Join = t.TempDir(), freeAddr(t), nil, []string{c.addrs[lead]}
	successor, err := Start(testContext(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer successor.Close()
	c.start(replaced)
	c.stopsAsRemoved(replaced)
	if err := successor.Err(); err != nil {
		t.Errorf("the successor stopped: %v", err)
	}
}

func TestOnlyALaterConfigurationProvesRemoval(t *testing.T) {
	var n Node
	for _, step := range []struct {
		m    membership
		want bool
	}{{membership{1, false}, false}, {membership{7, true}, false}, {membership{}, false}, {membership{5, false}, false}, {membership{9, false}, true}} {
		if got := n.provesRemoval(step.m); got != step.want {
			t.Errorf("%+v: %t", step.m, got)
		}
	}
}
