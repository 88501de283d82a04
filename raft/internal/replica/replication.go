package replica

import (
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
)

// Heartbeats and entries travel on different connections. A leader whose entries are lost while its heartbeats arrive, as
// behind a link that drops large packets, keeps its followers from electing another leader and commits nothing.

// blockedBeats is how long, in heartbeat timeouts (5 s in all), followers may accept no entries before the leader steps down.
const blockedBeats = 10

// watchReplication asks a follower to start an election when this leader cannot replicate to a majority. It does so only
// if the blocked followers are a majority by themselves: otherwise this node is needed for every commit anyway, and an
// election would only interrupt a slow follower or a snapshot transfer.
func (r *Replica) watchReplication() {
	if r.Raft.State() != hraft.Leader || r.stalled.Load() {
		return
	}
	now, beat := time.Now(), r.Raft.ReloadableConfig().HeartbeatTimeout
	limit := blockedBeats*beat + 2*r.synced.syncDuration()
	if now.Sub(r.abdicatedAt) < limit {
		return
	}
	marks, voters := r.trans.Load().Watermark(), r.Voters()
	var successor proto.NodeID
	blocked := 0
	for _, id := range voters {
		p := marks.Progress(hraft.ServerID(id))
		if id == r.cfg.ID || p.Silent(now) < limit || now.Sub(p.Answered) > beat || r.cfg.Directory.Stalled(id, now) {
			continue
		}
		blocked++
		if successor == "" || p.Match > r.Match(successor) {
			successor = id
		}
	}
	if blocked <= len(voters)/2 {
		return
	}
	r.abdicatedAt = now
	r.log.Error("followers answer heartbeats but receive no entries: giving up leadership", "for", limit.Round(time.Second), "to", successor)
	r.tasks.Go(func() {
		if err := r.askToCampaign(successor); err != nil {
			r.log.Warn("cannot ask a follower to start an election", "node", successor, "error", err)
		}
	})
}

// askToCampaign sends a voter TimeoutNow, which starts an election that the others take part in even though they have a leader.
func (r *Replica) askToCampaign(id proto.NodeID) error {
	ask := &hraft.TimeoutNowRequest{ProtocolVersion: hraft.ProtocolVersionMax}
	return r.trans.Load().TimeoutNow(hraft.ServerID(id), "", ask, new(hraft.TimeoutNowResponse))
}
