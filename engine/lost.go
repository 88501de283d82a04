package engine

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/ledger"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/feature"
)

// accounts reports whether the group counts its losses.
func (g *group) accounts() bool { return *g.level >= feature.Level4 }

func (g *group) lose(why proto.LossReason, n uint64) {
	if n > 0 && why != proto.NotLost && g.accounts() {
		proto.LossCounts(&g.lost)[why] += n
		if g.dirty = true; !why.Requested() {
			g.lastLoss = g.past.stamp.Cluster
		}
	}
}

// received records in the ledger that the group has received a message for the first time.
func (g *group) received(off uint64) {
	if g.accounts() {
		g.ledger.MarkOne(off)
		g.dirty = true
	}
}

// forgo counts an undelivered message as lost.
func (g *group) forgo(off uint64, why proto.LossReason) {
	g.received(off)
	g.lose(why, 1)
}

// skip counts a message as skipped if it is still undelivered. Call it before moving a cursor past a message that XGROUP SETID has jumped
// over.
func (g *group) skip(b *block.Block, i uint32, now int64) {
	if g.accounts() && g.undelivered(b, i, now) {
		g.forgo(b.Base+uint64(i), proto.LostSkipped)
	}
}

// forfeit removes an entry and counts it as lost, unless it was acknowledged. The group must be folded.
func (g *group) forfeit(off uint64, l *lease, why proto.LossReason) {
	if l.state != settledAhead {
		g.lose(why, 1)
	}
	g.remove(off, l)
}

// lossOnExpiry is the reason under which an entry of this kind is counted when it expires.
func (k entryKind) lossOnExpiry() proto.LossReason {
	switch k {
	case kindParked:
		return proto.LostDeadLetterExpired
	case kindSettled:
		return proto.NotLost
	default:
		return proto.LostExpired
	}
}

// lossOnGiveUp returns the loss reason for an entry that used up its deliveries and is not kept as a dead letter. The result must not
// depend on when the entry is folded.
func (g *group) lossOnGiveUp() proto.LossReason {
	if g.settings.Park {
		return proto.LostDeadLetterExpired
	}
	return proto.LostMaxDeliveries
}

// lostAt returns the loss counters as they would be after folding the group up to now, without modifying the group.
func (g *group) lostAt(now int64) proto.Lost {
	lost := g.lost
	if !g.accounts() || !g.expiring.Due(now) && !g.leaseEnds.Due(now) {
		return lost
	}
	add := func(why proto.LossReason, n uint64) {
		if why != proto.NotLost {
			proto.LossCounts(&lost)[why] += n
		}
	}
	for c := range g.chunksIn(0, order.Endless) {
		switch s := c.summary; {
		case s != nil && s.expired(now):
			for _, k := range s.classes {
				add(k.kind.lossOnExpiry(), uint64(k.n))
			}
		case s == nil || !s.current(now):
			g.eachIn(c, 0, order.Endless, func(off uint64, l *lease) {
				switch v, there := g.view(off, l, now); {
				case there && v.state != settledAhead:
				case g.spent(l, now):
					add(g.lossOnGiveUp(), 1)
				case !there:
					add(l.kind().lossOnExpiry(), 1)
				}
			})
		}
	}
	return lost
}

// auditor reconciles a group's ledger with its topic's log as of now. Its methods panic with a pageFault if a read fails.
type auditor struct {
	gs  *groupState
	g   *group
	now int64
}

func (gs *groupState) audit(g *group) auditor { return auditor{gs, g, gs.Stamp.Cluster} }

// firstLive returns the block and offset of the first live message at or after off, or nil and the end of the log.
func (a auditor) firstLive(hint *block.Block, off uint64) (*block.Block, uint64) {
	b, i, err := a.gs.Topics.FirstLive(a.g.topic, hint, off, a.now, false)
	store.MustRead(err)
	if b == nil {
		return nil, a.g.topic.Next
	}
	return b, b.Base + uint64(i)
}

// frontier is the offset below which the group will receive no new message.
func (a auditor) frontier() uint64 {
	_, off := a.firstLive(a.g.cur, max(a.g.nearestCursor(), a.g.ledger.Low))
	return off
}

// lossLag is how many milliseconds in the past a query counts losses. A log entry that is timestamped but not yet applied may still
// acknowledge a message, and the counters must never decrease.
const lossLag = 250

// lost returns the group's loss counters, including undelivered messages that have expired. last is the approximate cluster time of the
// last loss that no operator requested, or 0. It does not modify the group.
func (a auditor) lost() (lost proto.Lost, last int64) {
	g := a.g
	if !g.accounts() {
		return lost, 0
	}
	if lost, last = g.lostAt(a.now), g.lastLoss; lost != g.lost {
		last = a.now
	}
	if n := g.ledger.Unaccounted(a.frontier()); n > 0 {
		proto.LossCounts(&lost)[proto.LostExpired] += n
		last = max(last, min(a.now, g.topic.TopExpiry))
	}
	return lost, last
}

// ScheduleDrop closes the ledger up to the frontier. Call it before delivering, so that a new delivery cannot cancel a loss that a query has
// already reported.
func (a auditor) catchUp() {
	if len(a.g.ledger.Credits) > 0 {
		a.writeOff(0, proto.NotLost)
	}
}

// writeOff counts the undelivered messages below the frontier as expired, and those from there up to offset to as lost for reason why.
func (a auditor) writeOff(to uint64, why proto.LossReason) {
	if g := a.g; g.accounts() {
		g.lose(proto.LostExpired, g.ledger.Close(a.frontier()))
		g.lose(why, g.ledger.Close(to))
		g.dirty = true
	}
}

// abandon is writeOff for a command that moves the group's cursors and then calls open. It first counts the expired messages that follow a
// live one, because open cannot distinguish them from messages that expired before the group existed.
func (a auditor) abandon(to uint64, why proto.LossReason) {
	g := a.g
	if !g.accounts() {
		return
	}
	if live, exact := a.survey(); exact {
		owed := g.ledger.Unaccounted(g.topic.Next)
		g.lose(proto.LostExpired, owed-min(owed, live.Unaccounted(g.topic.Next)))
		g.ledger = live
	}
	a.writeOff(to, why)
}

// open resets the ledger, so that only the live, undelivered messages remain unaccounted for.
func (a auditor) open() {
	if g := a.g; g.accounts() {
		g.ledger, _ = a.survey()
		g.dirty = true
	}
}

// survey builds a new ledger by scanning a bounded number of live messages. If more remain, exact is false, and it assumes that none of the
// rest has expired and that everything below a deployment's cursor was delivered.
func (a auditor) survey() (l ledger.Ledger, exact bool) {
	g, t := a.g, a.g.topic
	b, off := a.firstLive(nil, g.nearestCursor())
	l.Low = off
	if !t.Mixed && t.Marked == 0 && g.ahead == 0 && len(g.parts) == 0 {
		return l, true
	}
	for blocks, left := looksMax, a.gs.ScanLimit(); b != nil && blocks > 0 && left > 0; left-- {
		if !g.undelivered(b, uint32(off-b.Base), a.now) {
			l.Add(off, off+1, 1)
		}
		dead := off + 1
		if dead == b.End() {
			blocks--
		}
		b, off = a.firstLive(b, dead)
		l.Add(dead, off, off-dead)
	}
	if b == nil {
		return l, true
	}
	from := max(off, g.furthestCursor())
	l.Add(off, from, from-off)
	given := t.MarksIn(from, t.Next)
	for c := range g.chunksIn(from, t.Next) {
		g.eachIn(c, from, t.Next, func(off uint64, entry *lease) {
			if _, there := g.view(off, entry, a.now); there && !t.Removed(off) {
				given++
			}
		})
	}
	l.Add(from, t.Next, given)
	return l, false
}

// removing counts a live message as removed if the group has not received it. Call it before deleting the message from the topic.
func (a auditor) removing(b *block.Block, i uint32) {
	if a.g.accounts() && a.g.undelivered(b, i, a.now) {
		a.catchUp()
		a.g.forgo(b.Base+uint64(i), proto.LostRemoved)
	}
}

// seeking prepares a folded group for a seek to offset to. It removes all pending entries except dead letters, and counts the messages that
// will not be delivered again as skipped.
func (a auditor) seeking(to uint64) {
	g := a.g
	if !g.accounts() {
		return
	}
	a.abandon(to, proto.LostSkipped)
	pending := func(kind entryKind, _ uint32) bool { return kind.pending() }
	if len(g.kept) > 0 {
		g.each(func(off uint64, l *lease) {
			if !l.kept || l.idle() {
				return
			}
			if _, live := a.firstLive(nil, off); live != off { // a redriven dead letter that has outlived its message
				g.forfeit(off, l, proto.LostSkipped)
			}
		})
	}
	g.removeAll(removal{from: to, to: order.Endless, wanted: pending, stored: true, lost: proto.NotLost})
	g.removeAll(removal{to: order.Endless, wanted: pending, lost: proto.LostSkipped})
}
