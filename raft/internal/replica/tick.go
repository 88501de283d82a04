package replica

import (
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/peer"
)

// Tick does what has to be looked at regularly. One goroutine calls it. draining says that the node is about to stop.
func (r *Replica) Tick(draining bool) {
	r.watchDisk()
	r.watchOpening()
	r.watchReplication()
	r.stepElections()
	r.watchLeader()
	r.stepPolicy(draining)
	r.stepDue()
	r.stepRing()
}

// watchLeader notes changes of the leader.
func (r *Replica) watchLeader() {
	leader := r.RaftLeader()
	if leader != "" && leader != r.lastLeader {
		r.policyMu.Lock()
		r.former, r.lastLeader = r.lastLeader, leader
		r.policyMu.Unlock()
	}
	if leader != r.shownLeader {
		r.shownLeader = leader
		r.Watches.signal(WatchLeader, "")
	}
}

// formerLeader returns who led before this node.
func (r *Replica) formerLeader() engine.NodeID {
	r.policyMu.Lock()
	defer r.policyMu.Unlock()
	if r.lastLeader != r.cfg.ID {
		return r.lastLeader // watchLeader will find that this node leads
	}
	return r.former
}

// watchDisk gives up service while the disk is stalled (decision 5). The transport withholds heartbeats by the
// same measure.
func (r *Replica) watchDisk() {
	_, since := r.synced.Unsynced()
	stalled := since > limits.StallMax
	if stalled == r.stalled.Load() {
		return
	}
	r.serviceMu.Lock()
	r.stalled.Store(stalled)
	if stalled {
		r.log.Error("the disk is stalled: closing for service", "unsynced_for", since)
		r.closeService()
	}
	r.serviceMu.Unlock()
	r.cfg.OnStall() // the next leader need not wait for this zone
	if !stalled {
		r.log.Warn("the disk responds again")
		if r.Raft.State() == hraft.Leader {
			r.lead()
		}
	}
}

// openingMax is how long the first entry of a term may take into the log until it is proposed anew.
const openingMax = time.Second

// watchOpening sees to it that a node that leads opens.
func (r *Replica) watchOpening() {
	if r.openTerm.Load() != 0 || r.Raft.State() != hraft.Leader {
		return
	}
	r.serviceMu.Lock()
	late := time.Since(r.leadAt) > openingMax
	r.serviceMu.Unlock()
	if late && !r.opensLater() {
		r.reopen()
	}
}

// opensLater reports whether the log ends with an entry of this leader that is not applied yet. The service opens with it, as soon as the
// disks allow: another one would only wait for them behind it.
func (r *Replica) opensLater() bool {
	var l hraft.Log
	last := r.Log.Last()
	applied, _ := r.Engine.Applied()
	return last > applied && r.Log.Store.GetLog(last, &l) == nil && l.Type == hraft.LogCommand && l.Term == r.Raft.CurrentTerm()
}

// stepElections sees to it that candidates wait for votes as long as disks need for them: a vote that comes after the candidate has begun
// anew is lost. Of the disks only this node's is known, and the one that is needed may be slower: so the next candidate has twice the
// time for each term after the first that has brought no leader yet.
func (r *Replica) stepElections() {
	term := r.Raft.CurrentTerm()
	_, leader := r.Raft.LeaderWithID()
	c := r.Raft.ReloadableConfig()
	timeout, longest := c.ElectionTimeout, electionTimeoutMax*c.HeartbeatTimeout
	switch {
	case leader != "":
		timeout, r.votedOn = c.HeartbeatTimeout, 0
	case term != r.electedIn && r.electedIn != 0:
		// Two candidates at once are why the first may bring none.
		if r.votedOn++; r.votedOn > 1 {
			timeout *= 2
		}
	}
	r.electedIn = term
	beats := 1 + votingSyncs*r.synced.takes()/c.HeartbeatTimeout
	timeout = min(max(timeout, beats*c.HeartbeatTimeout), longest)
	if timeout == c.ElectionTimeout {
		return
	}
	c.ElectionTimeout = timeout
	if err := r.Raft.ReloadConfig(c); err != nil {
		r.log.Error("cannot set the election time-out", "error", err)
	}
}

// stepPolicy proposes changes of the in-sync set.
func (r *Replica) stepPolicy(draining bool) {
	if r.openTerm.Load() == 0 || r.Raft.State() != hraft.Leader {
		return
	}
	head := r.Log.Last()
	now := time.Now()
	var views []insync.Voter
	for _, s := range r.Configuration().Servers {
		if id := engine.NodeID(s.ID); id != r.cfg.ID && s.Suffrage == hraft.Voter {
			views = append(views, r.view(id, head, now))
		}
	}
	r.nudge(head, views)
	r.policyMu.Lock()
	r.policy.Leaving = draining
	r.policy.Timeout = r.cfg.ZoneTimeout + 2*r.synced.takes() // one that keeps up is behind that long at times
	change, ok := r.policy.Step(now, r.cfg.ID, head, views)
	lacking := r.policy.Lacking
	r.policyMu.Unlock()
	if lacking {
		r.Service.GiveUpAll()
	}
	if !ok {
		return
	}
	var cmd engine.Command = &engine.Expand{Node: change.Node, Epoch: change.Epoch}
	if change.Out {
		r.log.Warn("removing an unreachable or lagging zone from the in-sync set", "node", change.Node, "zone", r.cfg.Directory.Zone(change.Node))
		cmd = &engine.Shrink{Node: change.Node, Epoch: change.Epoch}
	} else {
		r.log.Info("adding a zone to the in-sync set", "node", change.Node, "zone", r.cfg.Directory.Zone(change.Node))
	}
	r.Service.Urge(cmd, nil)
}

// view returns what this leader knows of another voter. One that is stopping counts as not connected, so that it does not return to the
// in-sync set: publishes would wait for it when it has gone.
func (r *Replica) view(id engine.NodeID, head uint64, now time.Time) insync.Voter {
	match := r.Match(id)
	return insync.Voter{ID: id, Match: match, BehindBytes: r.meter.between(match, head, r.cfg.WAL.Written()),
		Connected: r.cfg.Mesh.Connected(peer.ID(id)) && r.cfg.Directory.Stays(id), Refused: r.cfg.Directory.Refusing(id), Stalled: r.cfg.Directory.Stalled(id, now)}
}

// ringKeep is how much of the log stays in memory although this node has applied it and every other one has it.
const ringKeep = 8 << 20

// stepRing lets go of the entries in memory that nobody is about to read. What the engine keeps of them for consumers it keeps
// by itself, by the same bytes; the parts of large messages it does not, and so they do not stay.
func (r *Replica) stepRing() {
	through, _ := r.Engine.Applied()
	through = min(through, r.Raft.AppliedIndex()) // after a start, raft reads again what the engine has replayed
	if r.Raft.State() == hraft.Leader {
		for _, s := range r.Configuration().Servers {
			if id := engine.NodeID(s.ID); id != r.cfg.ID {
				through = min(through, r.Match(id))
			}
		}
	}
	r.Log.Shard.Forget(through, ringKeep)
}

// stepDue proposes an entry when something is due that no command asks for: delayed messages become visible with
// an entry, and uploads that were broken off end with one.
func (r *Replica) stepDue() {
	if r.openTerm.Load() == 0 || r.Raft.State() != hraft.Leader {
		return
	}
	if at, ok := r.Engine.NextTick(); !ok || at > r.Clock.Now().Cluster {
		return
	}
	r.Service.Urge(&engine.Tick{}, nil)
}

// nudge keeps the log flowing to a voter that is behind. Raft sends at most maxAppendEntries entries for each entry that
// is appended, and what is left waits for the next one or a quarter of a second: a voter that was slow for a
// moment would trickle along just when publishers wait for it and append nothing.
func (r *Replica) nudge(head uint64, voters []insync.Voter) {
	for _, v := range voters {
		moving := time.Since(r.trans.Load().Watermark().Progress(hraft.ServerID(v.ID)).MatchAt) < time.Second
		if moving && !v.Refused && v.Match+maxAppendEntries < head {
			r.Service.Urge(&engine.Tick{}, nil)
			return
		}
	}
}
