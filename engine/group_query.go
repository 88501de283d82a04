package engine

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// Queries on a group's unacknowledged messages. They hold only the read lock, so they cannot fold; they call view to get each entry's
// state at the query's time. An evicted chunk is counted from its summary, unless time has changed some of its entries without
// expiring all of them.

// scanAt calls summarized for each evicted chunk whose summary is still accurate at now, and visit for the entries of all other
// chunks. If summarized returns false, that chunk's entries are visited too.
func (g *group) scanAt(now int64, summarized func(c *chunk) bool, visit func(off uint64, l *lease)) {
	for c := range g.chunksIn(0, order.Endless) {
		if s := c.summary; s == nil || !s.expired(now) && !(s.current(now) && summarized(c)) {
			g.eachIn(c, 0, order.Endless, visit)
		}
	}
}

// dueRetries returns the first retries, at most limit, that a receive for a deployment (0: none) would deliver at now.
func (g *group) dueRetries(dep uint64, limit int, now int64) []order.Timer {
	receives := func(of uint64) bool { return dep == 0 && !g.excluded(of) || dep != 0 && of == dep }
	var due []order.Timer
	bound := order.Timer{At: now, Off: order.Endless} // only items before bound can be among the first limit
	cut := func() {
		slices.SortFunc(due, func(a, b order.Timer) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Off, b.Off)) })
		if len(due) > limit {
			due, bound = due[:limit], due[limit]
		}
	}
	g.scanAt(now, func(c *chunk) bool {
		return !c.summary.has(func(k entryClass) bool { return receives(k.dep) && c.firstRetry(&k).Before(bound) })
	}, func(off uint64, l *lease) {
		if v, ok := g.view(off, l, now); ok && !v.idle() && (order.Timer{At: v.due(), Off: off}).Before(bound) && !g.topic.Removed(off) && receives(l.dep) {
			if due = append(due, order.Timer{At: v.due(), Off: off}); len(due) > 2*limit {
				cut()
			}
		}
	})
	cut()
	return due
}

// tally adds the counts of the unsettled set at now to info, for one deployment unless only is 0. It returns the lowest pending offset
// whose message is still stored, or never.
func (g *group) tally(info *proto.GroupInfo, only uint64, now int64) uint64 {
	t, oldest := g.topic, uint64(order.Never)
	counts := func(dep uint64) bool { return only == 0 || dep == only }
	add := func(kind entryKind, n int, count uint32) {
		switch kind {
		case kindParked:
			info.Parked += n
		case kindLeased:
			info.Inflight += n
			fallthrough
		case kindWaiting:
			info.Unsettled += n
			if count != math.MaxUint32 { // XNACK FATAL sets the count to the maximum
				info.CountMax = max(info.CountMax, int64(count))
			}
		case kindSettled:
		}
	}
	g.scanAt(now, func(c *chunk) bool {
		if oldest == order.Never && g.endOf(c) > t.First && c.summary.has(func(k entryClass) bool { return k.kind.pending() && counts(k.dep) }) {
			return false // read this chunk: it may contain the oldest pending message
		}
		for _, k := range c.summary.classes {
			if counts(k.dep) {
				add(k.kind, int(k.n), k.countMax)
			}
		}
		return true
	}, func(off uint64, l *lease) {
		v, ok := g.view(off, l, now)
		if !ok || !counts(l.dep) {
			return
		}
		if v.deadline <= now {
			v.flags |= flagLapsed
		}
		if add(v.kind(), 1, v.count); !v.idle() && !t.Removed(off) {
			oldest = min(oldest, off)
		}
	})
	return oldest
}

// inflightAt counts the leases that are live at now, without folding.
func (g *group) inflightAt(now int64) int {
	n := 0
	g.scanAt(now, func(c *chunk) bool {
		for _, k := range c.summary.classes {
			if k.kind == kindLeased {
				n += int(k.n)
			}
		}
		return true
	}, func(_ uint64, l *lease) {
		if l.state == leased && l.deadline > now && l.expiry > now {
			n++
		}
	})
	return n
}

// countPending adds each consumer's number of pending entries at now to counts. Consumer 0 is the HTTP protocol.
func (g *group) countPending(counts map[uint32]uint64, now int64) {
	g.scanAt(now, func(c *chunk) bool {
		for _, k := range c.summary.classes {
			switch {
			case k.kind == kindWaiting && k.consumer == 0:
				counts[nobody] += uint64(k.n)
			case k.kind.pending():
				counts[k.consumer] += uint64(k.n)
			}
		}
		return true
	}, func(_ uint64, l *lease) {
		switch {
		case !g.pends(l, now):
		case l.nobodys(now):
			counts[nobody]++
		default:
			counts[l.consumer]++
		}
	})
}

// lastPending returns the ID of the pending entry with the highest offset, 0-0 without one.
func (g *group) lastPending(now int64) proto.StreamID {
	for _, key := range slices.Backward(g.order) {
		c := g.chunks[key]
		if !c.mayPend(now) {
			continue
		}
		slots := g.pager.open(c).slots
		for i := len(slots) - 1; i >= 0; i-- {
			if g.pends(&slots[i], now) {
				return slots[i].stream
			}
		}
	}
	return proto.StreamID{}
}
