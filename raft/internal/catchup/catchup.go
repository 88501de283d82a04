// Package catchup decides how much of the log a node keeps for the other members. It has no clock and does no I/O.
//
// Replaying the log costs a member only what it missed, and a snapshot is useless without the log that follows it. So
// every node, since any may lead, keeps the log from each member's last reported position:
//
//	the member                            the log is kept up to
//	is present and making progress        half of the space above the disk's reserve, and Limits.Entries
//	is absent, or stuck                   the same, and a few times what a snapshot would copy
//	has fallen behind the log's start     nothing: it needs a snapshot, and then counts from that
package catchup

import (
	"maps"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
)

const (
	// For a member that may never return, the log is kept up to absentFactor times the live data, within these bounds. Beyond that
	// a snapshot is quicker than a replay, and a node reads its whole log when it starts.
	absentBytesMin, absentBytesMax = 128 << 20, 4 << 30
	absentFactor                   = 3
	// A member is absent without a status message for absentAfter, and stuck without progress for stuckAfter.
	absentAfter = 5 * time.Second
	stuckAfter  = time.Minute
)

// Install is the snapshot that a node is installing, and is zero if there is none. It is part of the node's status message.
type Install struct {
	// Index is the snapshot's last entry.
	Index uint64 `json:"index"`
	progress.CatchUp
}

// Member is another member's last status message.
type Member struct {
	ID proto.NodeID
	// At is when it arrived, or zero if none has since this node started.
	At      time.Time
	Applied uint64
	Install Install
	InSync  bool
}

// Tracker follows the other members. The zero value is ready for concurrent use.
type Tracker struct {
	mu      sync.Mutex
	members map[proto.NodeID]*record
}

type record struct {
	Member
	// position is the highest entry that the member has reported or is installing. from is where its present replay began.
	position, from uint64
	// Both times begin when this node first observes the member.
	heardAt, advancedAt time.Time
}

// Observe records the status of all other members. first is the first index of this node's log, which stands for the
// position of a member that has not reported one.
func (t *Tracker) Observe(now time.Time, first uint64, members []Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.members == nil {
		t.members = make(map[proto.NodeID]*record)
	}
	maps.DeleteFunc(t.members, func(id proto.NodeID, _ *record) bool {
		return !slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
	})
	for _, m := range members {
		r := t.members[m.ID]
		if r == nil {
			r = &record{position: first, heardAt: now, advancedAt: now}
			t.members[m.ID] = r
		}
		if m.At.IsZero() {
			continue
		}
		if m.Applied != r.Applied || m.Install != r.Install {
			r.advancedAt = now
		}
		// After a restart, a member reports less than before until it has applied its own log again.
		r.position = max(r.position, m.Applied, m.Install.Index)
		if m.InSync || r.At.IsZero() || m.Install.Index != 0 {
			r.from = r.position
		}
		r.Member, r.heardAt = m, m.At
	}
}

// ReplayFrom returns the entry after which a member began to catch up from the log.
func (t *Tracker) ReplayFrom(id proto.NodeID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.members[id]; r != nil {
		return r.from
	}
	return 0
}

// Limits describe this node's log and disk.
type Limits struct {
	// First and Last are the bounds of the log. Entries is how many it may hold, since their index is in memory.
	First, Last, Entries uint64
	// Bytes returns the size of the log after an index.
	Bytes func(after uint64) int64
	// Room is the disk's free space above its reserve.
	Room int64
	// Live is the size of the live data, which is the most that a snapshot copies.
	Live int64
}

// Allow reports whether the log can be kept from index on. It then takes at most half of the space that would be free
// without it.
func (l Limits) Allow(index uint64) bool {
	return l.Last-min(index, l.Last) <= l.Entries && l.Bytes(index) <= l.Room
}

// Oldest returns the first entry to keep for the members, if any. That is a member's last entry, whose term Raft needs
// to send the next one.
func (t *Tracker) Oldest(now time.Time, l Limits) (index uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.members {
		need := max(r.position, 1)
		active := now.Sub(r.heardAt) < absentAfter && now.Sub(r.advancedAt) < stuckAfter
		keep := need >= l.First && l.Allow(need) && (active || l.Bytes(need) <= min(max(absentFactor*l.Live, absentBytesMin), absentBytesMax))
		if keep && (!ok || need < index) {
			index, ok = need, true
		}
	}
	return index, ok
}
