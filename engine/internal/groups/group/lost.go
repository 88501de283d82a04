package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// countsLosses reports whether the group counts the messages that it loses without an acknowledgement, as it does from feature level 4.
func (g *Group) countsLosses() bool { return *g.level >= feature.Level4 }

// Lose counts n messages as lost for a reason. It does nothing below feature level 4.
func (g *Group) Lose(why proto.LossReason, n uint64) {
	if n > 0 && why != proto.NotLost && g.countsLosses() {
		proto.LossCounts(&g.Lost)[why] += n
		g.dirty = true
		if !why.Requested() {
			g.lastLoss = g.past.stamp.Cluster
		}
	}
}

// LoseDelayed counts delayed messages that have expired before they became visible in the groups that are
// owed them, or else in the newest group.
func (s *List) LoseDelayed(r block.RefRun) {
	incs := order.SortedWhere(s.ByInc, func(g *Group) bool { return g.Owes(r.Dep) })
	if len(incs) == 0 && len(s.ByInc) > 0 {
		incs = order.SortedKeys(s.ByInc)[len(s.ByInc)-1:]
	}
	for _, inc := range incs {
		s.ByInc[inc].Lose(proto.LostExpired, uint64(r.Count))
	}
}

// LoseExpiredFrom counts the messages from off that expired before this cell created the group. For a group
// that starts at the beginning, off is the number of messages that were gone by then, at any offsets.
func (g *Group) LoseExpiredFrom(off uint64, beginning bool) {
	next := g.Topic.Next()
	from := min(max(off, g.Topic.First()), next)
	owed := next - from
	if beginning {
		from = g.Topic.First()
	}
	if *g.level >= feature.Level6 { // a removed message was acknowledged
		owed = min(owed, next-from-g.Topic.MarksIn(from, next))
	}
	g.Lose(proto.LostPossiblyExpired, owed-min(owed, g.Ledger.Unaccounted(next)))
}

// recordsOffsets reports whether the group remembers which messages it loses for a reason. The other
// reasons also take the message out of the topic.
func (g *Group) recordsOffsets(why proto.LossReason) bool {
	return (why == proto.LostMaxDeliveries || why == proto.LostSkipped || why == proto.LostDropped || why == proto.Cancelled) &&
		*g.level >= feature.Level5
}

// loseAt is Lose for the message at off.
func (g *Group) loseAt(off uint64, why proto.LossReason) {
	g.Lose(why, 1)
	if g.recordsOffsets(why) {
		g.losses.Record(off, off+1, why)
	}
}

// recordStart keeps the messages before a new group's cursor from being shown as acknowledged.
func (g *Group) recordStart() {
	if *g.level >= feature.Level5 {
		g.losses.Record(g.Topic.First(), g.next, ledger.Uncertain)
	}
}

// Outcome returns the state of a stored message that the group has finished with by now, and the
// reason if that is StateLost.
func (g *Group) Outcome(off uint64, now int64) (proto.MessageState, proto.LossReason) {
	why := g.losses.Reason(off)
	if l := g.Find(off); l != nil && g.spent(off, l, now) && g.recordsOffsets(g.lossOnGiveUp(l)) {
		why = g.lossOnGiveUp(l)
	}
	switch why {
	case proto.NotLost:
		return proto.StateAcknowledged, 0
	case ledger.Uncertain:
		return proto.StateFinished, 0
	case proto.Cancelled:
		return proto.StateCancelled, 0
	}
	return proto.StateLost, why
}

// received records the first delivery of the message at off in the group's ledger, so that the message is not counted as expired
// undelivered.
func (g *Group) received(off uint64) {
	if g.countsLosses() {
		g.Ledger.MarkOne(off)
		g.losses.Forget(off)
		g.dirty = true
	}
}

func (g *Group) loseUndelivered(off uint64, why proto.LossReason) {
	g.received(off)
	g.loseAt(off, why)
}

// Skip counts a message as skipped if it is still undelivered. Call it before moving a cursor past a message that XGROUP SETID has jumped
// over.
func (g *Group) Skip(b *block.Block, i uint32, now int64) {
	if g.countsLosses() && g.Undelivered(b, i, now) {
		g.loseUndelivered(b.Base+uint64(i), proto.LostSkipped)
	}
}

// RemoveAsLost removes a message from the unacknowledged set and counts it as lost, unless it was acknowledged or cancelled.
// Group.Fold must have run.
func (g *Group) RemoveAsLost(off uint64, l *Lease, why proto.LossReason) {
	if l.state != AckedAhead && !l.Cancelled() {
		g.loseAt(off, why)
	}
	g.remove(off, l)
}

// lossOnExpiry is the loss reason under which a delivered message in this state is counted when it expires.
func (k EntryKind) lossOnExpiry() proto.LossReason {
	switch k {
	case KindDeadLetter:
		return proto.LostDeadLetterExpired
	case KindAcked:
		return proto.NotLost
	default:
		return proto.LostExpired
	}
}

// lossOnGiveUp returns the loss reason for a message that used up its deliveries and does not become a dead letter. Replicas process the
// end of its last lease at different times, so the result must not depend on that time.
func (g *Group) lossOnGiveUp(l *Lease) proto.LossReason {
	if l.Cancelled() {
		return proto.NotLost
	}
	if g.parks(l) {
		return proto.LostDeadLetterExpired
	}
	return proto.LostMaxDeliveries
}

// lostAt returns the loss counters as they would be after processing all expiries up to now, without modifying the group.
func (g *Group) lostAt(now int64) proto.Lost {
	lost := g.Lost
	if !g.countsLosses() || !g.Expiring.Due(now) && !g.leaseEnds.Due(now) {
		return lost
	}
	add := func(why proto.LossReason, n uint64) {
		if why != proto.NotLost {
			proto.LossCounts(&lost)[why] += n
		}
	}
	for c := range g.ChunksIn(0, order.Endless) {
		switch s := c.Summary; {
		case s != nil && c.expired(now):
			for _, k := range s.classes {
				add(k.kind.lossOnExpiry(), uint64(k.n))
			}
		case s == nil || !s.Current(now):
			g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
				switch v, there := g.View(off, l, now); {
				case there && v.state != AckedAhead, l.Cancelled():
				case g.spent(off, l, now), g.outOfTime(off, l, now):
					add(g.lossOnGiveUp(l), 1)
				case !there:
					add(l.Kind().lossOnExpiry(), 1)
				}
			})
		}
	}
	return lost
}

// Auditor counts the messages that a group lost without receiving them. It compares the offsets that the group has received (its ledger)
// with the messages still live in the topic. Its methods panic if a read fails: see store.Store.RecoverPageFault.
type Auditor struct {
	Gs  *Set
	G   *Group
	Now int64
}

// Audit returns an Auditor, which counts the lost messages of g, as of the log entry being applied.
func (gs *Set) Audit(g *Group) Auditor { return Auditor{gs, g, gs.Store.Stamp.Cluster} }

// firstLive returns the block and offset of the first live message at or after off, or nil and the end of the log.
func (a Auditor) firstLive(hint *block.Block, off uint64) (*block.Block, uint64) {
	b, i, err := a.Gs.Topics.FirstLive(a.G.Topic, hint, off, a.Now, false)
	store.MustRead(err)
	if b == nil {
		return nil, a.G.Topic.Next()
	}
	return b, b.Base + uint64(i)
}

// findsLiveMax bounds the messages that findsLive examines.
const findsLiveMax = 16 * SkipsMax

// findsLive reports whether one of the next live messages from an offset on matches.
func (a Auditor) findsLive(from uint64, matches func(b *block.Block, i uint32) bool) bool {
	b, off := a.firstLive(nil, from)
	for left := findsLiveMax; b != nil && left > 0; left-- {
		if matches(b, uint32(off-b.Base)) {
			return true
		}
		b, off = a.firstLive(b, off+1)
	}
	return false
}

// outlivesMessage reports whether l is, or was, a dead letter whose message has expired.
func (a Auditor) outlivesMessage(off uint64, l *Lease) bool {
	if !l.retained {
		return false
	}
	_, live := a.firstLive(nil, off)
	return live != off
}

// frontier returns the offset of the first live message that the group may still receive for the first time.
func (a Auditor) frontier() uint64 {
	_, off := a.firstLive(a.G.blockHint, max(a.G.NearestCursor(), a.G.Ledger.Low))
	return off
}

// LossLag is how many milliseconds in the past a query counts losses. A log entry that is timestamped but not yet applied may still
// acknowledge a message, and the counters must never decrease.
const LossLag = 250

// Lost returns the group's loss counters, including undelivered messages that have expired. last is the approximate cluster time of the
// last loss that no operator requested, or 0. It does not modify the group.
func (a Auditor) Lost() (lost proto.Lost, last int64) {
	g := a.G
	if !g.countsLosses() {
		return lost, 0
	}
	lost, last = g.lostAt(a.Now), g.lastLoss
	if lost != g.Lost {
		last = a.Now
	}
	if n := a.expiredUndelivered(); n > 0 {
		proto.LossCounts(&lost)[proto.LostExpired] += n
		last = max(last, min(a.firstSeen(proto.LossCounts(&lost)[proto.LostExpired]), g.Topic.LastExpiry()))
	}
	return lost, last
}

// CatchUp counts as lost the messages that expired undelivered, up to the first live message ahead of the group's cursors. Call it before
// delivering, so that a new delivery cannot cancel a loss that a query has already reported.
func (a Auditor) CatchUp() {
	if len(a.G.Ledger.Credits) > 0 {
		a.WriteOff(0, proto.NotLost)
	}
}

// WriteOff counts a group's undelivered messages below offset to as lost for the reason why. Those that are
// known to have expired count as expired instead.
func (a Auditor) WriteOff(to uint64, why proto.LossReason) {
	if g := a.G; g.countsLosses() {
		g.Lose(proto.LostExpired, g.Ledger.Close(a.frontier()))
		if g.recordsOffsets(why) {
			g.losses.RecordUnreceived(&g.Ledger, to, why)
		}
		var expired uint64
		if to > g.Ledger.Low && a.looksPastFrontier() {
			expired = a.expiredBelow(a.scanUndelivered(g.Ledger.Low, to))
		}
		g.Lose(proto.LostExpired, expired)
		g.Lose(why, g.Ledger.Close(to)-expired)
		if g.cleanup != nil && why == proto.LostRemoved {
			g.cleanup.trimmed = true
		}
		g.dirty = true
	}
}

// abandon counts the undelivered messages below offset to as lost, for a command that moves the group's cursors and then calls resetLedger.
// It first counts the expired messages that follow a live one, because resetLedger cannot distinguish them from messages that expired
// before the group existed.
func (a Auditor) abandon(to uint64, why proto.LossReason) {
	g := a.G
	if !g.countsLosses() {
		return
	}
	if live, exact := a.buildLedger(); exact {
		owed := g.Ledger.Unaccounted(g.Topic.Next())
		g.Lose(proto.LostExpired, owed-min(owed, live.Unaccounted(g.Topic.Next())))
		g.Ledger = live
	}
	a.WriteOff(to, why)
}

// resetLedger rebuilds the group's record of received offsets, so that only messages that are now live and undelivered can later be counted
// as lost.
func (a Auditor) resetLedger() {
	if g := a.G; g.countsLosses() {
		g.Ledger, _ = a.buildLedger()
		a.Gs.rereadExpiries(g)
		g.dirty = true
	}
}

// buildLedger builds a new ledger of received offsets by scanning a bounded number of live messages. If more remain, exact is false, and it
// assumes that none of the rest has expired and that everything below a deployment's cursor was delivered.
func (a Auditor) buildLedger() (l ledger.Ledger, exact bool) {
	g, t := a.G, a.G.Topic
	b, off := a.firstLive(nil, g.NearestCursor())
	l.Low = off
	if !t.ExpiresOutOfOrder() && t.Marked() == 0 && g.ahead == 0 && len(g.Parts) == 0 {
		return l, true
	}
	for blocks, left := SkipsMax, a.Gs.Store.ScanLimit(); b != nil && blocks > 0 && left > 0; left-- {
		if !g.Undelivered(b, uint32(off-b.Base), a.Now) {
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
	from := max(off, g.FurthestCursor())
	l.Add(off, from, from-off)
	given := t.MarksIn(from, t.Next())
	for c := range g.ChunksIn(from, t.Next()) {
		if c.Evicted() && c.Base >= from && c.Summary.Current(a.Now) {
			given += uint64(c.live) - g.markedEntries(c)
			continue
		}
		g.EachIn(c, from, t.Next(), func(off uint64, entry *Lease) {
			if _, there := g.View(off, entry, a.Now); there && !t.Removed(off) {
				given++
			}
		})
	}
	l.Add(from, t.Next(), given)
	return l, false
}

// BeforeRemove counts a live message as lost if the group has not received it. Call it before deleting the message from the topic.
func (a Auditor) BeforeRemove(b *block.Block, i uint32, why proto.LossReason) {
	if a.G.countsLosses() && a.G.Undelivered(b, i, a.Now) {
		a.CatchUp()
		a.G.loseUndelivered(b.Base+uint64(i), why)
	}
}

// beforeSeek prepares a group for moving its cursor to offset to. It removes all unacknowledged messages except dead letters and kept ones, and counts
// those that will not be delivered again as lost (skipped). The group's expired leases must have been processed (Group.Fold).
func (a Auditor) beforeSeek(to uint64, kept func(uint64, *Lease) bool) {
	g := a.G
	if !g.countsLosses() {
		return
	}
	a.abandon(to, proto.LostSkipped)
	pending := func(kind EntryKind, _ uint32) bool { return kind.Pending() }
	if len(g.Retained) > 0 && kept == nil {
		g.Each(func(off uint64, l *Lease) {
			if !l.Idle() && a.outlivesMessage(off, l) {
				g.RemoveAsLost(off, l, proto.LostSkipped)
			}
		})
	}
	g.RemoveAll(Removal{from: to, To: order.Endless, Wanted: pending, except: kept, sparesNone: g.clearedBySeek(to),
		Stored: true, Lost: proto.NotLost})
	g.RemoveAll(Removal{To: order.Endless, Wanted: pending, except: kept, Lost: proto.LostSkipped})
}
