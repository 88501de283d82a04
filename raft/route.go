package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/proposal"
)

// policyEvery is how often the in-sync policy, the disk stall watchdog and the route to the leader are updated.
const policyEvery = 25 * time.Millisecond

// keepIntakeEvery is how long a client session may be idle before the node sends a keep-alive command. The cluster closes a session
// after limits.IntakeSilenceMax.
const keepIntakeEvery = limits.IntakeSilenceMax / 5

// tick runs the node's periodic checks, and runs them early when a peer connection comes up or is refused.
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

// updateRoute tells the client sessions which node is the leader.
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
		// While this node's disk is stalled, Raft cannot save a new term and so cannot learn the leader. Take it from the leader's status
		// message instead; forwarding needs no local disk.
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

// beginReign cancels the previous leader's context and creates one for the current leader.
func (n *Node) beginReign() {
	if n.endReign != nil {
		n.endReign()
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.reign.Store(&ctx)
	n.endReign = cancel
}
