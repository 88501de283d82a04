package replica

import (
	"fmt"
	"slices"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/divergence"
)

// Raft assumes that a leader has every committed entry, and so obeys it without looking. That is
// false once a voter's disk has been rolled back. The stores in this file refuse the two orders that
// would then destroy committed entries: a truncation and a snapshot.

// guard is the state that the guarded stores share.
type guard struct {
	// installed stands for a snapshot's last entry, from the install to the next append. Raft deletes
	// the whole log in that time.
	installed atomic.Pointer[hraft.Log]
	// inherited holds the leader's term boundaries within the snapshot being received.
	inherited atomic.Pointer[[]divergence.Point]
	// refusal is set once the replica has refused a leader, and is about to stop.
	refusal atomic.Pointer[error]
}

// committed returns the highest index that this replica knows to be committed.
func (r *Replica) committed() uint64 {
	index, _ := r.Engine.Applied()
	if r.started.Load() {
		index = max(index, r.Raft.CommitIndex())
	}
	return max(index, r.Log.Shard.Committed())
}

func (r *Replica) refuseLeader(err error) error {
	if r.guard.refusal.CompareAndSwap(nil, &err) {
		r.cfg.Diverged(err)
	}
	return err
}

// guardedLog is the log as Raft sees it.
type guardedLog struct{ *Log }

// DeleteRange implements hraft.LogStore. Raft compacts the log only after a snapshot install.
func (l guardedLog) DeleteRange(from, through uint64) error {
	if committed := l.r.committed(); from <= committed && l.r.guard.installed.Load() == nil {
		return l.r.refuseLeader(fmt.Errorf("it has committed the entries %d to %d, which %s lacks",
			from, committed, l.r.leaderName()))
	}
	return l.Log.DeleteRange(from, through)
}

// GetLog implements hraft.LogStore. It makes the entry of rewindLog look like a conflict.
func (l guardedLog) GetLog(index uint64, e *hraft.Log) error {
	if last := l.r.guard.installed.Load(); last != nil && index == last.Index {
		*e = hraft.Log{Index: index, Type: hraft.LogNoop}
		return nil
	}
	return l.Log.GetLog(index, e)
}

// StoreLogs implements hraft.LogStore. It does not store the entry of rewindLog.
func (l guardedLog) StoreLogs(entries []*hraft.Log) error {
	if last := l.r.guard.installed.Load(); last != nil && len(entries) > 0 {
		if entries[0] == last {
			return nil
		}
		if entries[0].Index != last.Index+1 {
			return fmt.Errorf("entry %d does not follow the snapshot, which ends at %d", entries[0].Index, last.Index)
		}
		l.r.guard.installed.Store(nil)
	}
	return l.Log.StoreLogs(entries)
}

// rewindLog tells Raft that its log ends with the installed snapshot. The library deletes the log but
// remembers its last entry. Unless the snapshot is beyond that, it rejects every append, and is sent
// the same snapshot for ever. Only an append that replaces a conflicting entry makes it forget.
func (r *Replica) rewindLog(last *hraft.Log) {
	if r.Raft.LastIndex() < last.Index {
		return
	}
	t := r.trans.Load()
	addr, leader := r.Raft.LeaderWithID()
	header := hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(leader), Addr: t.EncodePeer(leader, addr)}
	t.Deliver(&hraft.AppendEntriesRequest{RPCHeader: header, Term: r.Raft.CurrentTerm(), Entries: []*hraft.Log{last}})
}

// guardedSnapshots is the snapshot store as Raft sees it.
type guardedSnapshots struct {
	hraft.SnapshotStore
	r *Replica
}

// Create implements hraft.SnapshotStore.
func (s guardedSnapshots) Create(version hraft.SnapshotVersion, index, term uint64, c hraft.Configuration,
	cIndex uint64, t hraft.Transport) (hraft.SnapshotSink, error) {
	if err := s.r.checkSnapshot(divergence.Point{Index: index, Term: term}); err != nil {
		return nil, err
	}
	return s.SnapshotStore.Create(version, index, term, c, cIndex, t)
}

// checkSnapshot returns an error unless the leader's snapshot has this replica's committed entries.
func (r *Replica) checkSnapshot(snapshot divergence.Point) error {
	if err := r.guard.refusal.Load(); err != nil {
		return *err
	}
	if !r.started.Load() {
		return fmt.Errorf("%s is starting", r.cfg.ID)
	}
	committed := r.committed()
	// A delayed snapshot must not delete what its sender has appended since, and may have committed.
	needed := committed
	if index, term := r.lastEntry(); term == r.Raft.CurrentTerm() {
		needed = max(needed, index)
	}
	addr, _ := r.Raft.LeaderWithID()
	theirs, err := r.cfg.AskHistory(string(addr), needed)
	if err != nil && committed > 0 {
		return fmt.Errorf("comparing the committed entries with %s: %w", r.leaderName(), err)
	}
	logged, err := LoggedPoints(r.Log.Store, committed)
	if err != nil {
		return err
	}
	if err := divergence.Fork(append(r.Points(), logged...), append(theirs, snapshot)); err != nil {
		return r.refuseLeader(fmt.Errorf("it refused the snapshot of %s: %w", r.leaderName(), err))
	}
	if snapshot.Index < needed {
		return fmt.Errorf("the snapshot ends at entry %d, and entry %d may be committed", snapshot.Index, needed)
	}
	theirs = slices.DeleteFunc(theirs, func(p divergence.Point) bool { return p.Index > snapshot.Index })
	r.guard.inherited.Store(&theirs)
	return nil
}

// installed is called on the apply goroutine once the engine has opened a received snapshot.
func (m *machine) installed() {
	m.last = Head(m.r.Engine)
	last := &hraft.Log{Index: m.last.Index, Term: m.last.Term, Type: hraft.LogNoop}
	m.r.guard.installed.Store(last)
	m.r.rewindLog(last)
	if points := m.r.guard.inherited.Swap(nil); points != nil {
		m.r.addBoundaries(*points...)
	}
}

// CheckpointThrough starts a checkpoint if the present one lacks an applied index. A follower that
// has committed that index refuses older snapshots.
func (r *Replica) CheckpointThrough(index uint64) {
	if applied, _ := r.Engine.Applied(); index > applied || index <= r.Engine.Durable().Index {
		return
	}
	r.tasks.Go(func() {
		if _, err := r.Engine.Checkpoint(); err != nil {
			r.cfg.Fatal(fmt.Errorf("checkpoint: %w", err))
		}
	})
}
