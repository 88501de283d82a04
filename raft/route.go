package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/proposal"
)

// policyEvery is how often the in-sync policy, the disk stall watchdog and the route to the leader are updated.
const policyEvery = 25 * time.Millisecond

// keepAliveEvery is how long a client session may be idle before the node sends a keep-alive command. The cluster closes a session
// after limits.SessionSilenceMax.
const keepAliveEvery = limits.SessionSilenceMax / 5

// tick runs the node's periodic checks, and runs them early when a peer connection comes up or is refused.
func (n *Node) tick() {
	t := time.NewTicker(policyEvery)
	defer t.Stop()
	for {
		idleFrom := time.Now()
		select {
		case <-n.tasks.Done():
			return
		case due := <-t.C:
			n.latency.observeTimer(idleFrom, due)
		case <-n.peerEvents:
		}
		n.replica.Tick(n.draining.Load())
		n.updateRoute()
		n.sessions.KeepAlive(n.cfg.test.keepAlive)
		n.stepMembership()
	}
}

func (n *Node) updateRoute() {
	node := n.replica.RaftLeader()
	if node != n.shownLeader {
		n.shownLeader = node
		n.resetLeaderCtx()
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
		}
	}
	n.sessions.SetRoute(r)
	if r.Node != "" {
		n.sessions.Open(r)
	}
}

func (n *Node) resetLeaderCtx() {
	if n.cancelLeaderCtx != nil {
		n.cancelLeaderCtx()
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.leaderCtx.Store(&ctx)
	n.cancelLeaderCtx = cancel
}
