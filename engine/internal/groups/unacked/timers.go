package unacked

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
)

// timers has a set's heaps, whose stale items are removed lazily. Each resident message has its own timers. An evicted
// chunk has one for its first lease end, one for its first expiry, and one for the first retry of each class, so its
// retries come due without a read.
type timers struct {
	leaseEnds, expiries order.Timers
	// retries has those that are not due yet, and ready the others, except those of excluded deployments.
	retries, ready order.Timers
	// readyOf has the due retries of each deployment, and readyOfLen is their total.
	readyOf    map[uint64]*order.Timers
	readyOfLen int
	// expected is the number of items that a heap needs at most: one for each resident message and each class.
	expected int
}

// overgrown reports whether a heap with that many items consists mostly of stale ones.
func (t *timers) overgrown(items int) bool { return items > 2*t.expected+64 }

// schedule pushes a timer for a message that has just changed.
func (s *Set) schedule(h *order.Timers, t order.Timer) {
	h.PushUnlessNever(t)
	if s.timers.overgrown(len(*h)) {
		s.RebuildTimers()
	}
}

func (s *Set) pushReady(t order.Timer, dep uint64) {
	ts := &s.timers
	if !s.group.Cursors.Excluded(dep) {
		ts.ready.Push(t)
	}
	if dep == 0 {
		return
	}
	if ts.readyOf == nil {
		ts.readyOf = make(map[uint64]*order.Timers)
	}
	if ts.readyOf[dep] == nil {
		ts.readyOf[dep] = &order.Timers{}
	}
	ts.readyOf[dep].Push(t)
	ts.readyOfLen++
}

// index pushes the timers of a resident message.
func (s *Set) index(off uint64, m *life.Message) {
	s.timers.expiries.PushUnlessNever(order.Timer{At: m.Expiry(), Off: off})
	switch {
	case !m.Pending():
	case m.Ready():
		s.pushReady(order.Timer{At: m.Due(), Off: off}, m.Dep())
	case m.Running():
		s.timers.leaseEnds.PushUnlessNever(order.Timer{At: m.Deadline(), Off: off})
	default:
		s.timers.retries.PushUnlessNever(order.Timer{At: m.Due(), Off: off})
	}
}

// indexSummary pushes the timers of an evicted chunk.
func (s *Set) indexSummary(c *Chunk) {
	s.timers.expiries.PushUnlessNever(order.Timer{At: c.summary.firstExpiry, Off: c.base})
	s.timers.leaseEnds.PushUnlessNever(order.Timer{At: c.summary.leaseEnd, Off: c.base})
	for i := range c.summary.Classes {
		if k := &c.summary.Classes[i]; k.Due <= s.pager.store.Stamp.Cluster {
			s.pushReady(c.FirstRetry(k), k.Dep)
		} else {
			s.timers.retries.PushUnlessNever(c.FirstRetry(k))
		}
	}
}

// Timers returns the number of items in the largest heap.
func (s *Set) Timers() int {
	t := &s.timers
	return max(len(t.leaseEnds), len(t.retries), len(t.ready), len(t.expiries), t.readyOfLen)
}

func (s *Set) compactTimers() {
	if s.timers.overgrown(s.Timers()) {
		s.RebuildTimers()
	}
}

// RebuildTimers recreates the heaps from the messages. It must follow loading, and a change of the exclusions.
func (s *Set) RebuildTimers() {
	t := &s.timers
	for _, h := range []*order.Timers{&t.leaseEnds, &t.retries, &t.ready, &t.expiries} {
		*h = (*h)[:0]
		if cap(*h) > 4*t.expected+4096 { // evictions have left it too large
			*h = nil
		}
	}
	clear(t.readyOf)
	t.readyOfLen = 0
	for _, c := range s.chunks {
		if c.Evicted() {
			s.indexSummary(c)
		}
		for i := range c.slots {
			if m := &c.slots[i]; m.Exists() {
				s.index(c.offset(m), m)
			}
		}
	}
}

// A current function reports whether a timer is not stale, given the results of Set.Locate.
type current func(order.Timer, *life.Message, *Chunk) bool

func expiresAt(t order.Timer, m *life.Message, c *Chunk) bool {
	return m != nil && m.Expiry() == t.At || c != nil && c.summary.firstExpiry == t.At
}

func leaseEndsAt(t order.Timer, m *life.Message, c *Chunk) bool {
	return m != nil && m.Running() && m.Deadline() == t.At || c != nil && c.summary.leaseEnd == t.At
}

func comesDueAt(t order.Timer, m *life.Message, c *Chunk) bool {
	return m != nil && m.Kind() == life.KindWaiting && !m.Ready() && m.Due() == t.At || c != nil && c.classDue(t) != nil
}

// FoldAll is the limit with which Fold runs to completion.
const FoldAll = math.MaxInt

// Fold lets the lease ends, retries and expiries up to now take effect. It handles about limit events at most, and
// returns their number. A command first runs it to completion, so its result does not depend on when else it has run.
func (s *Set) Fold(now int64, limit int) (n int) {
	for n < limit {
		h, holds := &s.timers.expiries, current(expiresAt)
		if !h.Due(now) {
			h, holds = &s.timers.leaseEnds, leaseEndsAt
		}
		if !h.Due(now) {
			h, holds = &s.timers.retries, comesDueAt
		}
		if !h.Due(now) {
			s.folded.set(now)
			break
		}
		t := (*h)[0]
		h.Pop()
		switch m, c := s.Locate(t.Off); {
		case !holds(t, m, c):
		case m != nil:
			s.FoldMessage(t.Off, m, now)
			n++
		case h == &s.timers.retries:
			s.pushReady(t, c.classDue(t).Dep)
			n++
		default:
			n += ChunkCost
			if !c.Expired(now) || !s.Discard(c, life.Kind.LossOnExpiry) {
				n += c.live
				s.foldEvicted(c, now)
			}
		}
	}
	if n > 0 {
		s.compactTimers()
	}
	return n
}

// FoldMessage is Fold for one resident message.
func (s *Set) FoldMessage(off uint64, m *life.Message, now int64) {
	s.unshare(off)
	if m.EndsBy(now) && s.group.Owner.GiveUpOrExpire(off, m, now) {
		return
	}
	if m.Running() && m.Deadline() <= now {
		s.Apply(off, m, m.Lapse(now))
	}
	if m.Kind() == life.KindWaiting && !m.Ready() && m.Due() <= now {
		s.Apply(off, m, m.ComeDue())
	}
}

func (s *Set) foldChunk(c *Chunk, now int64) {
	c.Each(func(off uint64, m *life.Message) { s.FoldMessage(off, m, now) })
}

func (s *Set) foldEvicted(c *Chunk, now int64) {
	s.pager.pageIn(c)
	s.foldChunk(c, now)
	s.pager.evictIfOver(c)
}

// Retry returns the first due retry that a receive without a deployment takes, or nil. The set must be folded. It may
// evict chunks, which invalidates every other message.
func (s *Set) Retry() (uint64, *life.Message) {
	s.pager.Trim()
	off, m, _ := s.firstReady(&s.timers.ready)
	return off, m
}

// RetryOf is Retry for one deployment.
func (s *Set) RetryOf(dep uint64) (uint64, *life.Message) {
	s.pager.Trim() // which may rebuild the heaps
	h := s.timers.readyOf[dep]
	if h == nil {
		return 0, nil
	}
	off, m, dropped := s.firstReady(h)
	s.timers.readyOfLen -= dropped
	if m == nil {
		delete(s.timers.readyOf, dep)
	}
	return off, m
}

// firstReady returns the message at the top of a heap of due retries, and how many stale timers it has dropped.
func (s *Set) firstReady(h *order.Timers) (off uint64, m *life.Message, dropped int) {
	for len(*h) > 0 {
		t := (*h)[0]
		switch m, c := s.Locate(t.Off); {
		case m != nil && m.Ready() && m.Due() == t.At:
			return t.Off, m, dropped
		case c != nil && c.classDue(t) != nil:
			s.pager.pageIn(c)
		default:
			h.Pop()
			dropped++
		}
	}
	return 0, nil, dropped
}

// earliest returns the time of a heap's first item that is not stale, or order.Never.
func (s *Set) earliest(h *order.Timers, holds current) int64 {
	for ; len(*h) > 0; h.Pop() {
		t := (*h)[0]
		if m, c := s.Locate(t.Off); holds(t, m, c) {
			return t.At
		}
	}
	return order.Never
}

// NextRoom returns the next time at which a lease ends or a message expires, or order.Never. The set must be folded.
// It is the same on all nodes.
func (s *Set) NextRoom() int64 {
	return min(s.earliest(&s.timers.expiries, expiresAt), s.earliest(&s.timers.leaseEnds, leaseEndsAt))
}

// NextEvent is NextRoom that also sees when a retry comes due. It misses the later retries of an evicted class while
// the first is due. Where chunks are paged it can therefore differ between nodes, and must not be used in a result.
func (s *Set) NextEvent() int64 { return min(s.NextRoom(), s.earliest(&s.timers.retries, comesDueAt)) }

// NextEndAtLeast returns a lower bound on NextRoom. It needs only the read lock.
func (s *Set) NextEndAtLeast() int64 {
	at := int64(order.Never)
	for _, h := range [...]order.Timers{s.timers.expiries, s.timers.leaseEnds} {
		if len(h) > 0 {
			at = min(at, h[0].At)
		}
	}
	return at
}

// MayEndBy reports whether a lease may have ended or a message expired by now, and Fold has yet to see that.
func (s *Set) MayEndBy(now int64) bool {
	return s.timers.expiries.Due(now) || s.timers.leaseEnds.Due(now)
}

// MayExpire reports whether some message may have an expiry.
func (s *Set) MayExpire() bool { return len(s.timers.expiries) > 0 }

// staleTimersMax is how many stale timers NeedsFold examines. Beyond that, a fold that discards them is cheaper.
const staleTimersMax = 128

// NeedsFold is MayEndBy that looks past stale timers.
func (s *Set) NeedsFold(now int64) bool {
	left := staleTimersMax
	var due func(h order.Timers, i int, holds current) bool
	due = func(h order.Timers, i int, holds current) bool {
		if i >= len(h) || h[i].At > now {
			return false
		}
		left--
		m, c := s.Locate(h[i].Off)
		return left < 0 || holds(h[i], m, c) || due(h, 2*i+1, holds) || due(h, 2*i+2, holds)
	}
	return due(s.timers.leaseEnds, 0, leaseEndsAt) || due(s.timers.expiries, 0, expiresAt)
}

// FoldExceeds reports whether the lease ends and expiries up to now cost more than a budget, in messages.
func (s *Set) FoldExceeds(now int64, budget int) bool {
	budget = s.chargeDue(s.timers.expiries, 0, expiresAt, now, budget)
	return s.chargeDue(s.timers.leaseEnds, 0, leaseEndsAt, now, budget) < 0
}

// chargeDue subtracts the cost of the due timers in the subtree at i from a budget, until that is negative.
func (s *Set) chargeDue(h order.Timers, i int, holds current, now int64, budget int) int {
	if budget < 0 || i >= len(h) || h[i].At > now {
		return budget
	}
	switch m, c := s.Locate(h[i].Off); {
	case !holds(h[i], m, c):
	case m != nil:
		budget--
	case c.Expired(now):
		budget -= ChunkCost
	default:
		budget -= c.live + ChunkCost
	}
	return s.chargeDue(h, 2*i+2, holds, now, s.chargeDue(h, 2*i+1, holds, now, budget))
}
