package raft

import (
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
)

// Heartbeats and entries travel on different connections. A leader whose entries are lost while its heartbeats arrive, as
// behind a link that drops large packets, keeps its followers from electing another leader and commits nothing.

// blockedBeats is for how many heartbeat time-outs (5 s) followers may take no entry before the leader gives up leading.
const blockedBeats = 10

// watchReplication asks a follower to start an election when this leader cannot replicate to a majority. It does so only
// if the blocked followers are a majority by themselves: otherwise this node is needed for every commit anyway, and an
// election would only interrupt a slow follower or a snapshot transfer.
func (n *Node) watchReplication() {
	if n.raft.State() != hraft.Leader || n.stalled.Load() {
		return
	}
	now, beat := n.now(), n.raft.ReloadableConfig().HeartbeatTimeout
	limit := blockedBeats*beat + 2*n.synced.takes()
	if now.Sub(n.abdicatedAt) < limit {
		return
	}
	marks, voters := n.trans.Load().Watermark(), n.voters()
	var successor engine.NodeID
	blocked := 0
	for _, id := range voters {
		p := marks.Progress(hraft.ServerID(id))
		if id == n.id || p.Silent(now) < limit || now.Sub(p.Answered) > beat || n.directory.Stalled(id, now) {
			continue
		}
		if blocked++; successor == "" || p.Match > n.match(successor) {
			successor = id
		}
	}
	if blocked <= len(voters)/2 {
		return
	}
	n.abdicatedAt = now
	n.log.Error("followers answer heartbeats but receive no entries: giving up leadership", "for", limit.Round(time.Second), "to", successor)
	n.tasks.Go(func() {
		if err := n.askToCampaign(successor); err != nil {
			n.log.Warn("cannot ask a follower to start an election", "node", successor, "error", err)
		}
	})
}

// askToCampaign makes a voter start an election at once, which the others join although they have a leader.
func (n *Node) askToCampaign(id engine.NodeID) error {
	ask := &hraft.TimeoutNowRequest{RPCHeader: hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax}}
	return n.trans.Load().TimeoutNow(hraft.ServerID(id), "", ask, new(hraft.TimeoutNowResponse))
}
