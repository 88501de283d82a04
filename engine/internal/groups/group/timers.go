package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// A group has four timer heaps, whose stale items are removed lazily: leaseEnds, retries (those that are not due yet), ready (retries
// that are due; readyOf adds one such heap per deployment) and Expiring. Each unacknowledged message in memory has its own timers. An
// evicted chunk has one for its first lease end, one for its first expiry, and one for the first retry of each combination of state,
// deployment and consumer, so its retries come due without a disk read.

// index pushes the timers (lease end, retry, expiry) of an unacknowledged message that is in memory.
func (g *Group) index(off uint64, l *Lease) {
	if l.expiry != order.Never {
		g.Expiring.Push(order.Timer{At: l.expiry, Off: off})
	}
	switch {
	case l.Idle():
	case l.flags&flagReady != 0:
		g.pushReady(order.Timer{At: l.Due(), Off: off}, l.dep)
	case l.Running():
		g.leaseEnds.PushUnlessNever(order.Timer{At: l.deadline, Off: off})
	default:
		g.retries.PushUnlessNever(order.Timer{At: l.Due(), Off: off})
	}
}

// indexSummary pushes the earliest timers (lease end, retries, expiry) of an evicted chunk.
func (g *Group) indexSummary(c *Chunk) {
	s := c.Summary
	g.Expiring.PushUnlessNever(order.Timer{At: s.firstExpiry, Off: c.Base})
	g.leaseEnds.PushUnlessNever(order.Timer{At: s.leaseEnd, Off: c.Base})
	for i := range s.classes {
		if k := &s.classes[i]; k.due <= g.pager.gs.Store.Stamp.Cluster {
			g.pushReady(c.firstRetry(k), k.dep)
		} else {
			g.retries.PushUnlessNever(c.firstRetry(k))
		}
	}
}

// schedule pushes a timer for an unacknowledged message that has just changed.
func (g *Group) schedule(h *order.Timers, t order.Timer) {
	h.PushUnlessNever(t)
	if g.overgrown(len(*h)) {
		g.rebuild()
	}
}

// pushReady adds a retry that is due to its deployment's heap and, unless that deployment is excluded, to the group's heap of due retries.
func (g *Group) pushReady(t order.Timer, dep uint64) {
	if !g.Excluded(dep) {
		g.ready.Push(t)
	}
	if dep != 0 {
		if g.readyOf == nil {
			g.readyOf = make(map[uint64]*order.Timers)
		}
		if g.readyOf[dep] == nil {
			g.readyOf[dep] = &order.Timers{}
		}
		g.readyOf[dep].Push(t)
		g.readyParts++
	}
}

// overgrown reports whether a heap with that many items consists mostly of stale ones.
func (g *Group) overgrown(items int) bool { return items > 2*g.indexed+64 }

func (g *Group) compactHeaps() {
	if g.overgrown(max(len(g.leaseEnds), len(g.retries), len(g.ready), len(g.Expiring), g.readyParts)) {
		g.rebuild()
	}
}

// rebuild recreates the group's timer heaps from its unacknowledged messages.
func (g *Group) rebuild() {
	for _, h := range []*order.Timers{&g.leaseEnds, &g.retries, &g.ready, &g.Expiring} {
		*h = (*h)[:0]
		if cap(*h) > 4*g.indexed+4096 {
			*h = nil // free the array: evicting the group's chunks has left it oversized
		}
	}
	clear(g.readyOf)
	g.readyParts = 0
	for _, c := range g.Chunks {
		if c.Evicted() {
			g.indexSummary(c)
		}
		for i := range c.slots {
			if l := &c.slots[i]; l.state != slotFree {
				g.index(c.offset(l), l)
			}
		}
	}
}

// Locate returns the resident entry at an offset, or else the evicted chunk that covers it, or neither. It reads nothing.
func (g *Group) Locate(off uint64) (*Lease, *Chunk) {
	switch c := g.chunk(off); {
	case c == nil:
		return nil, nil
	case c.Evicted():
		return nil, c
	default:
		return c.own().find(uint16(off - c.Base)), nil
	}
}

// The next three functions report whether an expiry, lease end or retry timer is still current. They compare it with the message's entry
// or, if that is evicted, with its chunk's summary.

func expiresAt(t order.Timer, l *Lease, c *Chunk) bool {
	return l != nil && l.expiry == t.At || c != nil && c.Summary.firstExpiry == t.At
}

func leaseEndsAt(t order.Timer, l *Lease, c *Chunk) bool {
	return l != nil && l.Running() && l.deadline == t.At || c != nil && c.Summary.leaseEnd == t.At
}

func comesDueAt(t order.Timer, l *Lease, c *Chunk) bool {
	return l != nil && l.Kind() == KindWaiting && l.flags&flagReady == 0 && l.Due() == t.At || c != nil && c.classDue(t) != nil
}

// FoldAll is the work budget with which Group.Fold runs to completion.
const FoldAll = math.MaxInt

// Fold applies to g all lease ends, due retries and expiries up to the current entry's time.
func (gs *Set) Fold(g *Group) { g.Fold(gs.Store.Stamp.Cluster, math.MaxInt) }

// Fold processes the timed events up to now: expired leases, retries that became due, and expired messages. It handles roughly limit events
// at most and returns the number handled. A command first runs it to completion on its group, so results do not depend on when else Fold is
// called.
func (g *Group) Fold(now int64, limit int) int {
	n := 0
	for n < limit {
		h, holds := &g.Expiring, expiresAt
		if !h.Due(now) {
			h, holds = &g.leaseEnds, leaseEndsAt
		}
		if !h.Due(now) {
			h, holds = &g.retries, comesDueAt
		}
		if !h.Due(now) {
			g.folded.set(now)
			break
		}
		t := (*h)[0]
		h.Pop()
		switch l, c := g.Locate(t.Off); {
		case !holds(t, l, c):
		case l != nil:
			g.foldEntry(t.Off, l, now)
			n++
		case h == &g.retries:
			g.pushReady(t, c.classDue(t).dep)
			n++
		default:
			n += chunkCost
			if !c.expired(now) || !g.discard(c, EntryKind.lossOnExpiry) {
				n += c.live
				g.foldEvicted(c, now)
			}
		}
	}
	if n > 0 {
		g.compactHeaps()
	}
	return n
}

// foldEntry processes the lease end, due retry or expiry of one unacknowledged message that is in memory.
func (g *Group) foldEntry(off uint64, l *Lease, now int64) {
	g.beforeFold(off)
	switch {
	case g.spent(off, l, now):
		g.giveUp(off, l, now, proto.ParkLeaseExpired)
		return
	case g.outOfTime(off, l, now):
		l.deadline = l.expiry
		g.giveUp(off, l, now, proto.ParkExpired)
		return
	case l.expiry <= now:
		g.RemoveAsLost(off, l, l.Kind().lossOnExpiry())
		return
	case l.Running() && l.deadline <= now:
		l.flags |= flagLapsed
		g.entryChanged(off)
		g.countInflight(-1)
		if due := l.Due(); due > now {
			g.retries.Push(order.Timer{At: due, Off: off})
		}
	}
	if l.Kind() == KindWaiting && l.flags&flagReady == 0 && l.Due() <= now {
		l.flags |= flagReady
		g.pushReady(order.Timer{At: l.Due(), Off: off}, l.dep)
	}
}

// foldChunk processes the lease ends, due retries and expiries up to now in a chunk that is in memory.
func (g *Group) foldChunk(c *Chunk, now int64) {
	g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) { g.foldEntry(off, l, now) })
}

func (g *Group) foldEvicted(c *Chunk, now int64) {
	g.pager.pageIn(c)
	g.foldChunk(c, now)
	g.pager.evictIfOver(c)
}

// Retry returns the group's first retry that is due, or nil. Expired leases must have been processed (Group.Fold). It may evict chunks,
// which invalidates every other *Lease.
func (g *Group) Retry() (uint64, *Lease) {
	g.pager.Trim()
	off, l, _ := g.firstReady(&g.ready)
	return off, l
}

// RetryOf returns the first retry of deployment dep that is due, or nil. Expired leases must have been processed (Group.Fold). It may evict
// chunks, which invalidates every other *Lease.
func (g *Group) RetryOf(dep uint64) (uint64, *Lease) {
	g.pager.Trim() // Trim may rebuild the heaps, so call it before looking one up
	h := g.readyOf[dep]
	if h == nil {
		return 0, nil
	}
	off, l, dropped := g.firstReady(h)
	g.readyParts -= dropped
	if l == nil {
		delete(g.readyOf, dep)
	}
	return off, l
}

// firstReady returns the message at the top of a heap of due retries, and how many stale timers it dropped to find it.
func (g *Group) firstReady(h *order.Timers) (off uint64, l *Lease, dropped int) {
	for len(*h) > 0 {
		t := (*h)[0]
		switch l, c := g.Locate(t.Off); {
		case l != nil && l.flags&flagReady != 0 && l.Due() == t.At:
			return t.Off, l, dropped
		case c != nil && c.classDue(t) != nil:
			g.pager.pageIn(c)
		default:
			h.Pop()
			dropped++
		}
	}
	return 0, nil, dropped
}

// earliest returns the time of a heap's first item that is not stale, or order.Never.
func (g *Group) earliest(h *order.Timers, holds func(order.Timer, *Lease, *Chunk) bool) int64 {
	for ; len(*h) > 0; h.Pop() {
		t := (*h)[0]
		if l, c := g.Locate(t.Off); holds(t, l, c) {
			return t.At
		}
	}
	return order.Never
}

// NextRoom returns the next time at which a lease ends or an entry expires in the group, or order.Never. Group.Fold must have run. It is
// the same on all nodes.
func (g *Group) NextRoom() int64 {
	return min(g.earliest(&g.Expiring, expiresAt), g.earliest(&g.leaseEnds, leaseEndsAt))
}

// NextEvent returns the next time at which a lease ends, a message expires or a retry comes due. For an evicted chunk it sees only the
// first retry of each state, deployment and consumer, and misses later ones while that is due. From feature level 3 it can therefore differ
// between nodes, and must not be used in a result.
func (g *Group) NextEvent() int64 {
	return min(g.NextRoom(), g.earliest(&g.retries, comesDueAt))
}
