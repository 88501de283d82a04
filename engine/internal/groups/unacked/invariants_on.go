//go:build invariants

package unacked

import (
	"math/bits"
	"reflect"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
)

// A foldMark is the cluster time up to which a set was last folded completely.
type foldMark int64

func (m *foldMark) set(now int64) { *m = max(*m, foldMark(now)) }

// AssertFolded guards code whose result would otherwise depend on how far this replica has folded the set.
func (s *Set) AssertFolded() {
	if s.Len() > 0 && int64(s.folded) < s.pager.store.Stamp.Cluster {
		panic("engine: group " + s.group.Owner.String() + " is used before Group.Enter or Group.Fold")
	}
}

// CheckInvariants asserts that the pager's totals are those of its sets.
func (p *Pager) CheckInvariants(sets []*Set, assert func(bool, string, ...any)) {
	var totals Counts
	slots := 0
	for _, s := range sets {
		for kind, n := range s.counts {
			totals[kind] += n
		}
		for _, c := range s.chunks {
			slots += int(c.cost)
		}
	}
	assert(totals == p.totals, "I9", totals, p.totals)
	assert(slots == p.slots && !p.over(), "I21", slots, p.slots)
}

// recount has what a set derives from its messages.
type recount struct {
	counts                                Counts
	ahead, retained, expected, errorBytes int
	parkedBytes                           uint64
	notices                               int
}

// CheckInvariants asserts that the set's counts, indexes and timers follow from its messages.
func (s *Set) CheckInvariants(assert func(bool, string, ...any)) {
	name := s.group.Owner.String()
	assert(s.shift == s.pager.chunkShift() && slices.Equal(s.keys, order.SortedKeys(s.chunks)), "I6", name)
	var got recount
	owned, timers := make(map[uint32]uint64), s.timerSets()
	for key, stub := range s.chunks {
		c := stub.open()
		if summary := stub.summary; summary != nil {
			got.expected += len(summary.Classes)
			saved := stub.unsaved != nil || stub.stored && !stub.dirty
			assert(saved && reflect.DeepEqual(summary, c.summarize(summary.at, summary.hash)), "I21", name, key)
			assert(timers.coverSummary(stub), "I8", name, key)
		} else {
			got.expected += c.live
		}
		got.errorBytes += c.errorBytes()
		got.parkedBytes += c.parkedBytes()
		live, unannounced := 0, 0
		for i := range c.slots {
			m := &c.slots[i]
			assert(i == 0 || c.slots[i-1].Position() < m.Position(), "I6", name, key)
			if !m.Exists() {
				continue
			}
			off := c.offset(m)
			assert(off < s.group.Topic.Next() && off>>s.shift == key && m.Retained() == s.retained.Has(off), "I6", name, off)
			assert(stub.Evicted() || timers.cover(off, m), "I8", name, off)
			live++
			got.counts[m.Kind()]++
			if m.Consumer() != 0 {
				owned[m.Consumer()]++
			}
			if !s.group.Cursors.Passed(off, m.Dep()) {
				got.ahead++
			}
			if m.Retained() {
				got.retained++
			}
			if m.Unannounced() {
				unannounced++
			}
		}
		assert(live == stub.live && live > 0, "I6", name, key)
		assert(unannounced == stub.unannounced && unannounced > 0 == slices.Contains(s.notices.chunks, key), "I6", name, key)
		got.notices += unannounced
	}
	want := recount{s.counts, s.ahead, 0, s.timers.expected, s.errorBytes, s.parkedBytes, s.notices.count}
	for _, mask := range s.retained {
		want.retained += bits.OnesCount64(mask)
	}
	assert(got == want, "I6", name, got, want)
	counted, _ := s.group.Consumers.PendingByNumber()
	assert(reflect.DeepEqual(counted, owned), "I6", name, counted, owned)
}

// timerSets has the items of a set's heaps.
type timerSets struct {
	set                                 *Set
	leaseEnds, retries, ready, expiries timerSet
}

type timerSet map[order.Timer]bool

func (ts timerSet) has(at int64, off uint64) bool {
	return at == order.Never || ts[order.Timer{At: at, Off: off}]
}

func (s *Set) timerSets() timerSets {
	items := func(h order.Timers) timerSet {
		set := make(timerSet, len(h))
		for _, t := range h {
			set[t] = true
		}
		return set
	}
	t := &s.timers
	return timerSets{s, items(t.leaseEnds), items(t.retries), items(t.ready), items(t.expiries)}
}

func (ts timerSets) isReady(t order.Timer, dep uint64) bool {
	s := ts.set
	own := s.timers.readyOf[dep]
	return t.At <= s.pager.store.Stamp.Cluster && (ts.ready[t] || s.group.Cursors.Excluded(dep)) &&
		(dep == 0 || own != nil && slices.Contains(*own, t))
}

func (ts timerSets) cover(off uint64, m *life.Message) bool {
	switch {
	case !ts.expiries.has(m.Expiry(), off):
		return false
	case m.Ready():
		return ts.isReady(order.Timer{At: m.Due(), Off: off}, m.Dep())
	case m.Running():
		return ts.leaseEnds.has(m.Deadline(), off)
	}
	return !m.Pending() || ts.retries.has(m.Due(), off)
}

func (ts timerSets) coverSummary(c *Chunk) bool {
	lacksTimer := func(k Class) bool {
		t := c.FirstRetry(&k)
		return !ts.retries.has(t.At, t.Off) && !ts.isReady(t, k.Dep)
	}
	return ts.expiries.has(c.summary.firstExpiry, c.base) && ts.leaseEnds.has(c.summary.leaseEnd, c.base) && !c.Has(lacksTimer)
}
