package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/proposal"
)

// policyEvery is how often the in-sync policy, the stall watchdog and the router look.
const policyEvery = 25 * time.Millisecond

// keepIntakeEvery is how long this process's intake may be idle before something is brought in that only shows it is
// there. The cluster closes an intake after limits.IntakeSilenceMax.
const keepIntakeEvery = limits.IntakeSilenceMax / 5

// tick runs what has to be looked at regularly, and when a link reports something.
func (n *Node) tick() {
	t := time.NewTicker(policyEvery)
	defer t.Stop()
	for {
		select {
		case <-n.tasks.Done():
			return
		case <-t.C:
		case <-n.evidence:
		}
		n.replica.Tick(n.draining.Load())
		n.updateRoute()
		n.intake.KeepAlive(n.cfg.test.keepIntake)
		n.stepMembership()
	}
}

// updateRoute tells the intake who leads.
func (n *Node) updateRoute() {
	node := n.replica.RaftLeader()
	if node != n.shownLeader {
		n.shownLeader = node
		n.beginReign()
	}
	if node == n.id && n.replica.Stalled() {
		node = ""
	}
	r := proposal.Route{Node: node, Term: n.replica.Raft.CurrentTerm()}
	if node == "" {
		// Raft cannot say who leads while this node's disk is stalled: it would have to save the term first. The
		// leader itself can, and what it is sent needs no disk here.
		if id, term := n.directory.Leader(n.now()); id != n.id {
			r = proposal.Route{Node: id, Term: term}
			node = id
		}
	}
	n.intake.SetRoute(r)
	if node != "" {
		n.intake.Open(r)
	}
}

// beginReign replaces the context that ends with the leader known now.
func (n *Node) beginReign() {
	if n.endReign != nil {
		n.endReign()
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.reign.Store(&ctx)
	n.endReign = cancel
}
