package raft

import (
	"testing"

	"tercet.dev/tercet/internal/errs"
)

func TestClustersOfOneWithPeersRefusePublishes(t *testing.T) {
	alone := true
	c := newCluster(t, func(cfg *Config) {
		if alone {
			cfg.Peers, cfg.VirtualClock = nil, true
		}
	})
	for _, name := range founders[:2] {
		c.start(name)
		c.eventually(name+" to be ready", func() bool { return c.node(name).Ready() == nil })
		must(t, c.node(name), Proposal{Command: publishCommand("t", name)})
		c.stop(name)
	}
	alone = false
	c.start("n1")
	first := c.node("n1")
	c.eventually("n1 to serve while no peer answers", func() bool { return first.Ready() == nil })
	c.start("n2")
	for _, n := range c.all() {
		c.eventually("the refusal", func() bool { return errs.CodeOf(n.Ready()) == errs.ZonesUnavailable })
		if _, err := n.Propose(testContext(t), Proposal{Command: publishCommand("t", "x")}); errs.CodeOf(err) != errs.ZonesUnavailable {
			t.Errorf("a publish: %v", err)
		}
		if got := must(t, n, Proposal{Command: receiveCommand("t", "g", 10)}).Deliveries; len(got) != 1 {
			t.Errorf("%d messages are received", len(got))
		}
	}
	c.stop("n2")
	c.eventually("n1 to serve again", func() bool { return first.Ready() == nil })
	must(t, first, Proposal{Command: publishCommand("t", "x")})
}
