package engine

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// index pushes the heap items of a resident entry.
func (g *group) index(off uint64, l *lease) {
	if l.expiry != order.Never {
		g.expiring.Push(order.Timer{At: l.expiry, Off: off})
	}
	switch {
	case l.idle():
	case l.flags&flagReady != 0:
		g.pushReady(order.Timer{At: l.due(), Off: off}, l.dep)
	case l.running():
		g.leaseEnds.PushUnlessNever(order.Timer{At: l.deadline, Off: off})
	default:
		g.pending.PushUnlessNever(order.Timer{At: l.due(), Off: off})
	}
}

// indexSummary pushes the heap items of an evicted chunk.
func (g *group) indexSummary(c *chunk) {
	s := c.summary
	g.expiring.PushUnlessNever(order.Timer{At: s.firstExpiry, Off: c.base})
	g.leaseEnds.PushUnlessNever(order.Timer{At: s.leaseEnd, Off: c.base})
	for i := range s.classes {
		if k := &s.classes[i]; k.due <= g.pager.gs.Stamp.Cluster {
			g.pushReady(c.firstRetry(k), k.dep)
		} else {
			g.pending.PushUnlessNever(c.firstRetry(k))
		}
	}
}

// schedule pushes an item for an entry that has just changed.
func (g *group) schedule(h *order.Timers, t order.Timer) {
	if h.PushUnlessNever(t); g.overgrown(len(*h)) {
		g.rebuild()
	}
}

// pushReady adds a deliverable entry to the group's ready heap, unless its deployment is excluded, and to its deployment's heap.
func (g *group) pushReady(t order.Timer, dep uint64) {
	if !g.excluded(dep) {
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
func (g *group) overgrown(items int) bool { return items > 2*g.indexed+64 }

func (g *group) compactHeaps() {
	if g.overgrown(max(len(g.leaseEnds), len(g.pending), len(g.ready), len(g.expiring), g.readyParts)) {
		g.rebuild()
	}
}

// rebuild recreates the heaps from the group's entries.
func (g *group) rebuild() {
	for _, h := range []*order.Timers{&g.leaseEnds, &g.pending, &g.ready, &g.expiring} {
		if *h = (*h)[:0]; cap(*h) > 4*g.indexed+4096 {
			*h = nil // free the array: evicting the group's chunks has left it oversized
		}
	}
	clear(g.readyOf)
	g.readyParts = 0
	for _, c := range g.chunks {
		if c.evicted() {
			g.indexSummary(c)
		}
		for i := range c.slots {
			if l := &c.slots[i]; l.state != slotFree {
				g.index(c.offset(l), l)
			}
		}
	}
}

// locate returns the resident entry at an offset, or else the evicted chunk that covers it, or neither. It reads nothing.
func (g *group) locate(off uint64) (*lease, *chunk) {
	switch c := g.chunk(off); {
	case c == nil:
		return nil, nil
	case c.evicted():
		return nil, c
	default:
		return c.own().find(uint16(off - c.base)), nil
	}
}

// The next three functions report whether an item of expiring, leaseEnds or pending still matches the entry or chunk from locate.

func expiresAt(t order.Timer, l *lease, c *chunk) bool {
	return l != nil && l.expiry == t.At || c != nil && c.summary.firstExpiry == t.At
}

func leaseEndsAt(t order.Timer, l *lease, c *chunk) bool {
	return l != nil && l.running() && l.deadline == t.At || c != nil && c.summary.leaseEnd == t.At
}

func comesDueAt(t order.Timer, l *lease, c *chunk) bool {
	return l != nil && l.kind() == kindWaiting && l.flags&flagReady == 0 && l.due() == t.At || c != nil && c.classDue(t) != nil
}

// fold processes the timed events up to now: expired leases, retries that became due, and expired messages. It handles roughly limit
// events at most and returns the number handled. A command folds its group completely first, so results do not depend on when else
// fold is called.
func (g *group) fold(now int64, limit int) int {
	n := 0
	for n < limit {
		h, holds := &g.expiring, expiresAt
		if !h.Due(now) {
			h, holds = &g.leaseEnds, leaseEndsAt
		}
		if !h.Due(now) {
			h, holds = &g.pending, comesDueAt
		}
		if !h.Due(now) {
			break
		}
		t := (*h)[0]
		h.Pop()
		switch l, c := g.locate(t.Off); {
		case !holds(t, l, c):
		case l != nil:
			g.foldEntry(t.Off, l, now)
			n++
		case h == &g.pending:
			g.pushReady(t, c.classDue(t).dep)
			n++
		default:
			n += c.live
			if !c.summary.expired(now) || !g.discard(c, entryKind.lossOnExpiry) {
				g.foldEvicted(c, now)
			}
		}
	}
	if n > 0 {
		g.compactHeaps()
	}
	return n
}

// foldEntry folds one resident entry.
func (g *group) foldEntry(off uint64, l *lease, now int64) {
	g.beforeFold(off)
	switch {
	case g.spent(l, now):
		g.giveUp(off, l, now, proto.ParkLeaseExpired)
		return
	case l.expiry <= now:
		g.forfeit(off, l, l.kind().lossOnExpiry())
		return
	case l.running() && l.deadline <= now:
		l.flags |= flagLapsed
		g.entryChanged(off)
		g.countInflight(-1)
		if due := l.due(); due > now {
			g.pending.Push(order.Timer{At: due, Off: off})
		}
	}
	if l.kind() == kindWaiting && l.flags&flagReady == 0 && l.due() <= now {
		l.flags |= flagReady
		g.pushReady(order.Timer{At: l.due(), Off: off}, l.dep)
	}
}

// foldChunk folds all entries of a resident chunk.
func (g *group) foldChunk(c *chunk, now int64) {
	g.eachIn(c, 0, order.Endless, func(off uint64, l *lease) { g.foldEntry(off, l, now) })
}

func (g *group) foldEvicted(c *chunk, now int64) {
	g.pager.pageIn(c)
	g.foldChunk(c, now)
	g.pager.evictIfOver(c)
}

// retry returns the first due retry, or nil. The group must be folded. It invalidates every other *lease.
func (g *group) retry() (uint64, *lease) {
	g.pager.trim()
	off, l, _ := g.firstReady(&g.ready)
	return off, l
}

// retryOf is retry for the messages of a deployment.
func (g *group) retryOf(dep uint64) (uint64, *lease) {
	g.pager.trim() // trim may rebuild the heaps, so call it before looking one up
	h := g.readyOf[dep]
	if h == nil {
		return 0, nil
	}
	off, l, dropped := g.firstReady(h)
	if g.readyParts -= dropped; l == nil {
		delete(g.readyOf, dep)
	}
	return off, l
}

// firstReady returns the entry at the top of a ready heap, and how many obsolete items it dropped on the way.
func (g *group) firstReady(h *order.Timers) (off uint64, l *lease, dropped int) {
	for len(*h) > 0 {
		t := (*h)[0]
		switch l, c := g.locate(t.Off); {
		case l != nil && l.flags&flagReady != 0 && l.due() == t.At:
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

// earliest returns the time of a heap's first item that is not stale, or never.
func (g *group) earliest(h *order.Timers, holds func(order.Timer, *lease, *chunk) bool) int64 {
	for ; len(*h) > 0; h.Pop() {
		t := (*h)[0]
		if l, c := g.locate(t.Off); holds(t, l, c) {
			return t.At
		}
	}
	return order.Never
}

// nextRoom returns the next time at which a lease ends or an entry expires in a folded group, or never. It is the same on all nodes.
func (g *group) nextRoom() int64 {
	return min(g.earliest(&g.expiring, expiresAt), g.earliest(&g.leaseEnds, leaseEndsAt))
}

// nextEvent returns the earlier of nextRoom and the time at which the next retry comes due. It misses retries queued behind a due one
// of their class in an evicted chunk. From feature level 3 it can therefore differ between nodes, and must not be used in a result.
func (g *group) nextEvent() int64 {
	return min(g.nextRoom(), g.earliest(&g.pending, comesDueAt))
}
