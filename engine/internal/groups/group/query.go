package group

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// Queries on a group's unacknowledged messages. They hold only the read lock, so they cannot remove expired leases; they call View to get
// each entry's state at the query's time. An evicted chunk is counted from its summary, unless time has changed some of its entries without
// expiring all of them.

// scanAt calls summarized for each evicted chunk whose summary is still accurate at now, and visit for the entries of all other
// chunks. If summarized returns false, that chunk's entries are visited too.
func (g *Group) scanAt(now int64, summarized func(c *Chunk) bool, visit func(off uint64, l *Lease)) {
	for c := range g.ChunksIn(0, order.Endless) {
		if s := c.Summary; s == nil || !c.expired(now) && !(s.Current(now) && summarized(c)) {
			g.EachIn(c, 0, order.Endless, visit)
		}
	}
}

// DueRetries returns the first retries, at most limit, that a receive for a deployment (0: none) would deliver at now.
func (g *Group) DueRetries(dep uint64, limit int, now int64) []order.Timer {
	receives := func(of uint64) bool { return dep == 0 && !g.Excluded(of) || dep != 0 && of == dep }
	var due []order.Timer
	bound := order.Timer{At: now, Off: order.Endless} // only retries that sort before bound can be among the first limit results
	cut := func() {
		slices.SortFunc(due, func(a, b order.Timer) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Off, b.Off)) })
		if len(due) > limit {
			due, bound = due[:limit], due[limit]
		}
	}
	g.scanAt(now, func(c *Chunk) bool {
		return !c.Summary.has(func(k entryClass) bool { return receives(k.dep) && c.firstRetry(&k).Before(bound) })
	}, func(off uint64, l *Lease) {
		if v, ok := g.View(off, l, now); ok && !v.Idle() && (order.Timer{At: v.Due(), Off: off}).Before(bound) && !g.Topic.Removed(off) && receives(l.dep) {
			due = append(due, order.Timer{At: v.Due(), Off: off})
			if len(due) > 2*limit {
				cut()
			}
		}
	})
	cut()
	return due
}

// Tally adds the counts of the group's unacknowledged messages at now to info, for the deployments that Selects gives. It returns the lowest
// pending offset whose message is still stored, or order.Never.
func (g *Group) Tally(info *proto.GroupInfo, deployment string, now int64) uint64 {
	t, oldest := g.Topic, uint64(order.Never)
	ready, retryDue := 0, false
	counts := g.Selects(deployment)
	parkedExpiry, unsent := int64(order.Never), 0
	add := func(kind EntryKind, n int, count uint32, expiry int64) {
		switch kind {
		case KindDeadLetter:
			info.Parked += n
			parkedExpiry = min(parkedExpiry, expiry)
		case KindLeased:
			info.Inflight += n
			fallthrough
		case KindWaiting:
			info.Unsettled += n
			if count != math.MaxUint32 { // XNACK FATAL sets the count to the maximum
				info.CountMax = max(info.CountMax, int64(count))
			}
		case KindAcked:
		}
	}
	g.scanAt(now, func(c *Chunk) bool {
		if oldest == order.Never && g.EndOf(c) > t.First() && c.Summary.has(func(k entryClass) bool { return k.kind.Pending() && counts(k.dep) }) {
			return false // the summary is not enough: this chunk may contain the oldest pending message, so read its messages
		}
		for _, k := range c.Summary.classes {
			if counts(k.dep) {
				add(k.kind, int(k.n), k.countMax, k.expiry)
				unsent, ready, retryDue = unsent+int(k.unsent), ready+int(k.requeued), retryDue || k.due <= now
			}
		}
		return true
	}, func(off uint64, l *Lease) {
		v, ok := g.View(off, l, now)
		if !ok || !counts(l.dep) {
			return
		}
		if v.deadline <= now {
			v.flags |= flagLapsed
		}
		if v.unsent() {
			unsent++
		}
		if v.requeued() {
			ready++
		}
		retryDue = retryDue || v.Kind() == KindWaiting && v.Due() <= now
		add(v.Kind(), 1, v.count, v.expiry)
		if !v.Idle() && !t.Removed(off) {
			oldest = min(oldest, off)
		}
	})
	if parkedExpiry != order.Never && *g.level >= feature.Level8 { // an older node would reject the answer
		info.ParkedExpiresAt = g.pager.gs.Store.WallAt(parkedExpiry)
	}
	if *g.level >= feature.Level10 {
		info.ParkedUndelivered += unsent
		info.RetryDue = retryDue
	}
	info.Ready, info.Unsettled = info.Ready+uint64(ready), info.Unsettled-ready
	return oldest
}

// InflightAt counts the leases that are live at now, without modifying the group.
func (g *Group) InflightAt(now int64) int {
	n := 0
	g.scanAt(now, func(c *Chunk) bool {
		for _, k := range c.Summary.classes {
			if k.kind == KindLeased {
				n += int(k.n)
			}
		}
		return true
	}, func(_ uint64, l *Lease) {
		if l.state == Leased && l.deadline > now && l.expiry > now {
			n++
		}
	})
	return n
}

// countPending adds each consumer's number of pending entries at now to counts. Consumer 0 is the HTTP protocol.
func (g *Group) countPending(counts map[uint32]uint64, now int64) {
	g.scanAt(now, func(c *Chunk) bool {
		for _, k := range c.Summary.classes {
			switch {
			case k.kind == KindWaiting && k.consumer == 0:
				counts[NoConsumer] += uint64(k.n)
			case k.kind.Pending():
				counts[k.consumer] += uint64(k.n)
			}
		}
		return true
	}, func(off uint64, l *Lease) {
		switch {
		case !g.isPending(off, l, now):
		case l.Unowned(now):
			counts[NoConsumer]++
		default:
			counts[l.consumer]++
		}
	})
}

// LastPending returns the ID of the pending entry with the highest offset, 0-0 without one.
func (g *Group) LastPending(now int64) proto.StreamID {
	for _, key := range slices.Backward(g.order) {
		c := g.Chunks[key]
		if !c.MayPend(now) {
			continue
		}
		slots := g.pager.open(c).slots
		for i := len(slots) - 1; i >= 0; i-- {
			if g.isPending(c.offset(&slots[i]), &slots[i], now) {
				return slots[i].streamID
			}
		}
	}
	return proto.StreamID{}
}

// StateOf returns a message's state in the group at now, and its entry in the unacknowledged set, if it has one.
func (g *Group) StateOf(off, dep uint64, now int64) (proto.MessageState, Lease) {
	if g.MayRestore(off, dep) {
		return proto.StateReady, Lease{}
	}
	if l := g.Find(off); l != nil {
		v, ok := g.View(off, l, now)
		switch {
		case !ok, v.state == AckedAhead:
			state, _ := g.Outcome(off, now)
			return state, v
		case v.state == DeadLetter:
			return proto.StateParked, v
		case v.Cancelled():
			return proto.StateCancelled, v
		case v.state == Leased && v.deadline > now:
			return proto.StateLeased, v
		case v.Due() > now && !v.requeued():
			return proto.StateWaiting, v
		}
		return proto.StateReady, v
	}
	if g.Passed(off, dep) {
		state, _ := g.Outcome(off, now)
		return state, Lease{}
	}
	return proto.StateReady, Lease{}
}

// EachRetained visits, from an offset on, the unfinished entries that are kept beyond their retention, if their kind is wanted. It returns the offset
// at which visit returns false, or order.Endless.
func (g *Group) EachRetained(from uint64, now int64, wanted func(EntryKind) bool, visit func(off uint64, l *Lease) bool) uint64 {
	from, next := max(from, g.Topic.First()), uint64(order.Endless)
	for c := range g.ChunksIn(from, order.Endless) {
		s := c.Summary
		if s != nil && (c.expired(now) || s.Current(now) && !(g.keepsIn(c) && s.has(func(k entryClass) bool { return wanted(k.kind) }))) {
			continue
		}
		if !g.scanChunk(c, from, func(off uint64, l *Lease) bool {
			v, there := g.View(off, l, now)
			selected := there && v.retained && v.state != AckedAhead && wanted(v.Kind()) && !g.Topic.Removed(off)
			if selected && !visit(off, &v) {
				next = off
			}
			return next == order.Endless
		}) {
			break
		}
	}
	return next
}

// Holder returns the name of the consumer with that number, or "" if it has been deleted.
func (g *Group) Holder(consumer uint32) string {
	if consumer == 0 {
		return proto.HTTPConsumer
	}
	if c := g.byNum[consumer]; c != nil {
		return c.name
	}
	return ""
}

// WouldDeliver reports whether the group would deliver an unexpired message for the first time to a receive for deployment dep (0 for a
// receive that names none).
func (g *Group) WouldDeliver(dep uint64, b *block.Block, i uint32) bool {
	off, of := b.Base+uint64(i), b.Dep(i)
	if dep != 0 && of != dep || dep == 0 && g.Excluded(of) || g.Topic.Removed(off) || g.Passed(off, of) || g.Find(off) != nil {
		return false
	}
	return g.Reaches(b, i)
}

// PendingBy counts the pending entries of each consumer at now. Consumer 0 is the HTTP consumer.
func (g *Group) PendingBy(now int64) map[uint32]uint64 {
	out := make(map[uint32]uint64)
	if len(g.Expiring) == 0 && g.policies.fewest == 0 {
		rest := g.pendingCount()
		for num, c := range g.byNum {
			if c.pending > 0 {
				out[num] = uint64(c.pending)
				rest -= c.pending
			}
		}
		if rest == 0 {
			return out
		}
		clear(out) // discard the per-consumer counters and scan instead: messages without a named consumer count as the HTTP consumer's only while their lease is live
	}
	g.countPending(out, now)
	return out
}

// ConsumerName returns the name of the consumer with that number, or proto.HTTPConsumer if it has none.
func (g *Group) ConsumerName(num uint32) string {
	if c := g.byNum[num]; c != nil {
		return c.name
	}
	return proto.HTTPConsumer
}
