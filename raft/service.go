package raft

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/proposal"
)

// This file is what a node does while it leads.

// noteEffects acts on what an apply changed. Followers only keep track.
func (n *Node) noteEffects(fx *engine.Effects) {
	if fx.InSync {
		set := n.eng.InSync()
		n.inSync.Store(&set)
		n.policyMu.Lock()
		n.policy.Observe(n.now(), set)
		n.policyMu.Unlock()
		n.requireSet(set)
		n.leader.Advance()
	}
	for _, topic := range fx.Appended {
		n.watches.signal(WatchTopic, topic)
	}
	if len(fx.Appended) > 0 {
		n.appended.Add(1)
		n.watches.keysChanged(fx.Appended)
	}
	if len(fx.Keys) > 0 {
		n.watches.keysChanged(fx.Keys)
	}
	if fx.Topics {
		n.watches.signal(WatchTopics, "")
	}
	for _, table := range fx.Documents {
		if table == clusterTable {
			n.loadZones()
		}
		n.watches.signal(WatchDocuments, table)
	}
	for _, w := range fx.Unused { // what has come to the topic meanwhile keeps it
		remove := engine.ExecOp{Command: &engine.KeyDelete{Keys: []string{w.Key}}}
		n.leader.Urge(&engine.Exec{Ops: []engine.ExecOp{remove}, Watches: []engine.Watch{w}}, nil)
	}
}

// applied is called after each batch that was applied.
func (n *Node) applied() {
	index, term := n.eng.Applied()
	n.logs.StageCommit(index)
	n.meter.note(index, n.wal.Written())
	if n.clusterID.Load() == nil {
		n.followClusterID()
	}
	if n.opensIn.Load() == term {
		n.opened(term)
	}
	n.appliedSignal.broadcast()
}

// holding counts the voters whose disks hold index.
func (n *Node) holding(index uint64) int {
	marks := n.trans.Load().Watermark()
	count := 0
	for _, s := range n.configuration().Servers {
		if s.Suffrage == hraft.Voter && marks.Match(s.ID) >= index {
			count++
		}
	}
	return count
}

// watermark returns the last index that every node of the in-sync set, and every voter, has on disk.
func (n *Node) watermark() (inSync, all uint64) {
	level := n.trans.Load().Watermark().Level()
	return level.Required, level.All
}

// incomplete says why a publish cannot reach every intended zone now, "" if it can.
func (n *Node) incomplete() string {
	set, voters := n.inSync.Load(), 0
	for _, s := range n.configuration().Servers {
		if s.Suffrage != hraft.Voter {
			continue
		}
		if voters++; !slices.Contains(set.Nodes, engine.NodeID(s.ID)) {
			return "zone " + n.directory.Zone(engine.NodeID(s.ID)) + " is not in sync"
		}
	}
	if intended := n.recordedZones(); voters < intended {
		return missingZones(voters, intended)
	}
	return ""
}

// refuse says why a command must not be proposed now (decisions 10, 26).
func (n *Node) refuse(kind engine.Kind, stores bool, require Require) *errs.Error {
	if err := n.belowLevel(kind); err != nil {
		return err
	}
	if !stores {
		return nil
	}
	if require == AllZones {
		if why := n.incomplete(); why != "" {
			e := errs.New(errs.ZonesUnavailable, "durability all was requested, but %s", why)
			e.RetryAfter = time.Second
			return e
		}
	}
	if name := n.directory.FullDisk.Load(); name != nil {
		e := errs.New(errs.DiskFull, "the disk of node %s has reached its reserve", *name)
		e.RetryAfter = 5 * time.Second
		return e
	}
	return nil
}

// leadership follows hraft's notifications.
func (n *Node) leadership() {
	for {
		select {
		case leads := <-n.notify:
			n.metrics.leaderChanges.Inc()
			if leads {
				n.lead()
			} else {
				n.follow()
			}
		case <-n.tasks.Done():
			return
		}
	}
}

// lead begins to serve: ops gather until an entry of this term has been applied, since only then the state is
// certain to hold everything that was acknowledged before (R6).
func (n *Node) lead() {
	n.serviceMu.Lock()
	defer n.serviceMu.Unlock()
	// Whoever has seen that this node leads may have been asleep since.
	if n.tasks.Stopping() || n.stalled.Load() || n.raft.State() != hraft.Leader {
		return
	}
	term := n.raft.CurrentTerm()
	// The transport does this with the first thing it sends; a cluster of one has nobody to send to.
	n.trans.Load().Watermark().Lead(term)
	now := n.now()
	since := make(map[engine.NodeID]time.Time)
	voters := n.voters()
	if former := n.formerLeader(); former != "" {
		if at := n.lastHeard(former); !at.IsZero() {
			since[former] = at
		}
	}
	n.policyMu.Lock()
	n.policy.Lead(now, voters, since)
	n.policyMu.Unlock()
	n.leadAt = now
	n.opensIn.Store(term)
	n.leader.SetMode(proposal.Gathering)
	n.metrics.isLeader.Set(1)
	n.log.Info("leading", "term", term)

	var cmd engine.Command = &engine.Tick{}
	if n.eng.ClusterID() == "" {
		var b [48]byte
		_, _ = rand.Read(b[:]) // never fails, by its contract
		cmd = &engine.Init{ClusterID: hex.EncodeToString(b[:16]), Secret: b[16:], Level: n.foundingLevel()}
	}
	n.leader.Urge(cmd, nil)
}

// opened opens the service: an entry of the term was applied.
func (n *Node) opened(term uint64) {
	// Runs on the apply goroutine, which must not wait for serviceMu: lead and follow hold it only briefly, and
	// never while they wait for an apply.
	n.serviceMu.Lock()
	defer n.serviceMu.Unlock()
	if n.raft.State() != hraft.Leader || n.raft.CurrentTerm() != term || n.stalled.Load() || n.tasks.Stopping() {
		return
	}
	n.opensIn.Store(0)
	n.trans.Load().Watermark().Lead(term)
	n.openTerm.Store(term)
	n.leader.SetMode(proposal.Open)
	n.watches.signal(WatchLeader, "")
	n.log.Info("open for service", "term", term)
}

// serve opens or pauses the service, if this node still leads in that term. It reports false as well when there is nothing to
// change: who finds it paused leaves the transfer to who paused it.
func (n *Node) serve(term uint64, m proposal.Mode) bool {
	n.serviceMu.Lock()
	defer n.serviceMu.Unlock()
	if term == 0 || n.openTerm.Load() != term || n.leader.IsOpen() == (m == proposal.Open) {
		return false
	}
	n.leader.SetMode(m)
	return true
}

// urgently has a command of this leader applied, before all that waits.
func (n *Node) urgently(ctx context.Context, cmd engine.Command) error {
	done := make(chan bool, 1)
	n.leader.Urge(cmd, func(applied bool) { done <- applied })
	select {
	case applied := <-done:
		if !applied {
			return errs.Of(errs.OutcomeUnknown)
		}
		return nil
	case <-ctx.Done():
		return errs.Of(errs.OutcomeUnknown).With(context.Cause(ctx))
	case <-n.tasks.Done():
		return errs.Of(errs.Draining)
	}
}

// follow ends the service: what is queued, parked, in flight or waiting for the watermark goes back to where it
// came from, to be brought to the next leader under its number.
func (n *Node) follow() {
	n.serviceMu.Lock()
	defer n.serviceMu.Unlock()
	n.closeService()
	n.metrics.isLeader.Set(0)
}

func (n *Node) closeService() {
	if term := n.openTerm.Swap(0); term != 0 && n.raft != nil && n.raft.State() != hraft.Leader {
		// Only of a term that is certain: by now this node may lead in a later one.
		n.trans.Load().LeadershipLost(term)
	}
	n.opensIn.Store(0)
	n.leader.SetMode(proposal.Closed)
	n.watches.signal(WatchLeader, "")
	n.policyMu.Lock()
	n.policy.Follow()
	n.policyMu.Unlock()
}

// policyEvery is how often the in-sync policy, the stall watchdog and the router look.
const policyEvery = 25 * time.Millisecond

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
		n.watchDisk()
		n.watchOpening()
		n.watchReplication()
		n.stepElections()
		n.updateRoute()
		n.intake.KeepAlive(n.cfg.test.keepIntake)
		n.stepPolicy()
		n.stepMembership()
		n.stepDue()
		n.stepRing()
	}
}

// watchDisk gives up service while the disk is stalled (decision 5). The transport withholds heartbeats by the
// same measure.
func (n *Node) watchDisk() {
	_, since := n.synced.Unsynced()
	stalled := since > limits.StallMax
	if stalled == n.stalled.Load() {
		return
	}
	n.serviceMu.Lock()
	n.stalled.Store(stalled)
	if stalled {
		n.log.Error("the disk is stalled: closing for service", "unsynced_for", since)
		n.closeService()
	}
	n.serviceMu.Unlock()
	n.exchangeNow() // the next leader need not wait for this zone
	if !stalled {
		n.log.Warn("the disk answers again")
		if n.raft.State() == hraft.Leader {
			n.lead()
		}
	}
}

// openingMax is how long the first entry of a term may take into the log until it is proposed anew.
const openingMax = time.Second

// watchOpening sees to it that a node that leads opens.
func (n *Node) watchOpening() {
	if n.openTerm.Load() != 0 || n.raft.State() != hraft.Leader {
		return
	}
	n.serviceMu.Lock()
	late := n.now().Sub(n.leadAt) > openingMax
	n.serviceMu.Unlock()
	if late && !n.opensLater() {
		n.reopen()
	}
}

// opensLater reports whether the log ends with an entry of this leader that is not applied yet. The service opens with it, as soon as the
// disks allow: another one would only wait for them behind it.
func (n *Node) opensLater() bool {
	var l hraft.Log
	last := n.logs.Last()
	applied, _ := n.eng.Applied()
	return last > applied && n.logs.Store.GetLog(last, &l) == nil && l.Type == hraft.LogCommand && l.Term == n.raft.CurrentTerm()
}

// stepElections sees to it that candidates wait for votes as long as disks need for them: a vote that comes after the candidate has begun
// anew is lost. Of the disks only this node's is known, and the one that is needed may be slower: so the next candidate has twice the
// time for each term after the first that has brought no leader yet.
func (n *Node) stepElections() {
	term := n.raft.CurrentTerm()
	_, leader := n.raft.LeaderWithID()
	c := n.raft.ReloadableConfig()
	timeout, longest := c.ElectionTimeout, electionTimeoutMax*c.HeartbeatTimeout
	switch {
	case leader != "":
		timeout, n.votedOn = c.HeartbeatTimeout, 0
	case term != n.electedIn && n.electedIn != 0:
		// Two candidates at once are why the first may bring none.
		if n.votedOn++; n.votedOn > 1 {
			timeout *= 2
		}
	}
	n.electedIn = term
	beats := 1 + votingSyncs*n.synced.takes()/c.HeartbeatTimeout
	timeout = min(max(timeout, beats*c.HeartbeatTimeout), longest)
	if timeout == c.ElectionTimeout {
		return
	}
	c.ElectionTimeout = timeout
	if err := n.raft.ReloadConfig(c); err != nil {
		n.log.Error("cannot set the election time-out", "error", err)
	}
}

// stepPolicy proposes changes of the in-sync set.
func (n *Node) stepPolicy() {
	if n.openTerm.Load() == 0 || n.raft.State() != hraft.Leader {
		return
	}
	head := n.logs.Last()
	now := n.now()
	var views []insync.Voter
	for _, s := range n.configuration().Servers {
		if id := engine.NodeID(s.ID); id != n.id && s.Suffrage == hraft.Voter {
			views = append(views, n.view(id, head, now))
		}
	}
	n.nudge(head, views)
	n.policyMu.Lock()
	n.policy.Leaving = n.draining.Load()
	n.policy.Timeout = n.cfg.ZoneTimeout + 2*n.synced.takes() // one that keeps up is behind that long at times
	change, ok := n.policy.Step(now, n.id, head, views)
	lacking := n.policy.Lacking
	n.policyMu.Unlock()
	if lacking {
		n.leader.GiveUpAll()
	}
	if !ok {
		return
	}
	var cmd engine.Command = &engine.Expand{Node: change.Node, Epoch: change.Epoch}
	if change.Out {
		n.log.Warn("zone is away: leaving it out of the in-sync set", "node", change.Node, "zone", n.directory.Zone(change.Node))
		cmd = &engine.Shrink{Node: change.Node, Epoch: change.Epoch}
	} else {
		n.log.Info("taking zone into the in-sync set", "node", change.Node, "zone", n.directory.Zone(change.Node))
	}
	n.leader.Urge(cmd, nil)
}

// view returns what this leader knows of another voter. One that is stopping counts as not connected, so that it does not return to the
// in-sync set: publishes would wait for it when it has gone.
func (n *Node) view(id engine.NodeID, head uint64, now time.Time) insync.Voter {
	match := n.match(id)
	return insync.Voter{ID: id, Match: match, BehindBytes: n.meter.between(match, head, n.wal.Written()),
		Connected: n.mesh.Connected(peerID(id)) && n.directory.Stays(id), Refused: n.directory.Refusing(id), Stalled: n.directory.Stalled(id, now)}
}

// ringKeep is how much of the log stays in memory although this node has applied it and every other one has it.
const ringKeep = 8 << 20

// stepRing lets go of the entries in memory that nobody is about to read. What the engine keeps of them for consumers it keeps
// by itself, by the same bytes; the parts of large messages it does not, and so they do not stay.
func (n *Node) stepRing() {
	through, _ := n.eng.Applied()
	if n.raft.State() == hraft.Leader {
		for _, s := range n.configuration().Servers {
			if id := engine.NodeID(s.ID); id != n.id {
				through = min(through, n.match(id))
			}
		}
	}
	n.logs.shard.Forget(through, ringKeep)
}

// stepDue proposes an entry when something is due that no command asks for: delayed messages become visible with
// an entry, and uploads that were broken off end with one.
func (n *Node) stepDue() {
	if n.openTerm.Load() == 0 || n.raft.State() != hraft.Leader {
		return
	}
	if at, ok := n.eng.NextTick(); !ok || at > n.clock.Now().Cluster {
		return
	}
	n.leader.Urge(&engine.Tick{}, nil)
}

// nudge keeps the log flowing to a voter that is behind. Raft sends at most maxAppendEntries entries for each entry that
// is appended, and what is left waits for the next one or a quarter of a second: a voter that was slow for a
// moment would trickle along just when publishers wait for it and append nothing.
func (n *Node) nudge(head uint64, voters []insync.Voter) {
	for _, v := range voters {
		moving := n.now().Sub(n.trans.Load().Watermark().Progress(hraft.ServerID(v.ID)).MatchAt) < time.Second
		if moving && !v.Refused && v.Match+maxAppendEntries < head {
			n.leader.Urge(&engine.Tick{}, nil)
			return
		}
	}
}

// updateRoute tells the intake who leads.
func (n *Node) updateRoute() {
	_, id := n.raft.LeaderWithID()
	node := engine.NodeID(id)
	if node != "" && node != n.lastLeader {
		n.policyMu.Lock()
		n.former, n.lastLeader = n.lastLeader, node
		n.policyMu.Unlock()
	}
	if node != n.shownLeader {
		n.shownLeader = node
		n.beginReign()
		n.watches.signal(WatchLeader, "")
	}
	if node == n.id && n.stalled.Load() {
		node = ""
	}
	r := proposal.Route{Node: node, Term: n.raft.CurrentTerm()}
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

// leaderNow returns the leader this node knows, by raft or by the leader's own word.
func (n *Node) leaderNow() engine.NodeID {
	_, id := n.raft.LeaderWithID()
	node := engine.NodeID(id)
	if node == "" || node == n.id && n.stalled.Load() {
		if other, _ := n.directory.Leader(n.now()); other != n.id {
			return other
		}
	}
	return node
}

// keepIntakeEvery is how long this process's intake may be idle before something is brought in that only shows it is
// there. The cluster closes an intake after limits.IntakeSilenceMax.
const keepIntakeEvery = limits.IntakeSilenceMax / 5
