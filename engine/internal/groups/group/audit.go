package group

import (
	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// An Auditor counts the messages that a group has lost without receiving them. Such a message leaves no trace when it
// expires. Their number is that of the offsets which the ledger does not account for, less the undelivered messages
// that are still live. Its methods panic if a read fails: see store.Store.RecoverPageFault.
type Auditor struct {
	g   *Group
	now int64
}

// Audit returns the group's Auditor as of the log entry that is being applied.
func (g *Group) Audit() Auditor { return Auditor{g, g.now()} }

// firstLive returns the block and offset of the first live message at or after off, or nil and the end of the log.
func (a Auditor) firstLive(hint *block.Block, off uint64) (*block.Block, uint64) {
	b, i, err := a.g.set.Topics.FirstLive(a.g.Topic, hint, off, a.now, false)
	store.MustRead(err)
	if b == nil {
		return nil, a.g.Topic.Next()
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

// outlivesMessage reports whether m is, or was, a dead letter whose retention has ended.
func (a Auditor) outlivesMessage(off uint64, m *life.Message) bool {
	if !m.Retained() {
		return false
	}
	_, live := a.firstLive(nil, off)
	return live != off
}

// frontier returns the offset of the first live message that the group may still receive for the first time.
func (a Auditor) frontier() uint64 {
	_, off := a.firstLive(a.g.blockHint, max(a.g.Cursors.Nearest(), a.g.Losses.Ledger.Low))
	return off
}

// looksPastFrontier reports whether messages may expire behind a live one, and are then counted.
func (a Auditor) looksPastFrontier() bool {
	return a.g.Topic.ExpiresOutOfOrder() && a.g.Rules().CountsExpiryOutOfOrder
}

// LossLag is how many milliseconds in the past a query counts losses. A log entry that is stamped but not yet applied
// may still acknowledge a message, and the counts must never fall.
const LossLag = 250

// Lost returns the group's losses, including the undelivered messages that have expired. last is about the time of the
// last loss that no operator asked for, or 0.
func (q Query) Lost() (lost proto.Lost, last int64) {
	l := &q.g.Losses
	if !l.counted() {
		return lost, 0
	}
	lost, last = l.countsAt(q.now), l.last
	if lost != l.Counts {
		last = q.now
	}
	a := Auditor(q)
	if n := a.expiredUndelivered(); n > 0 {
		proto.LossCounts(&lost)[proto.LostExpired] += n
		last = max(last, min(a.firstSeen(proto.LossCounts(&lost)[proto.LostExpired]), q.g.Topic.LastExpiry()))
	}
	return lost, last
}

// expiredUndelivered counts the messages that have expired undelivered and are not yet in Losses.Counts. The result is
// a lower bound if the cursors are further apart than scanUndelivered reads.
func (a Auditor) expiredUndelivered() uint64 {
	g, frontier := a.g, a.frontier()
	n := g.Losses.Ledger.Unaccounted(frontier)
	if !a.looksPastFrontier() {
		return n
	}
	end, live := a.scanUndelivered(frontier, max(frontier, g.Cursors.Furthest()))
	return max(n, a.expiredBelow(end, live), a.expiredBelow(g.Topic.Next(), live+a.liveUndelivered(end)))
}

// expiredBelow counts the expired undelivered messages below an offset, given the live ones.
func (a Auditor) expiredBelow(end, live uint64) uint64 {
	return max(a.g.Losses.Ledger.Unaccounted(end), live) - live
}

// scanUndelivered counts the live undelivered messages in [from, end). end is to, unless the scan reaches its limit.
func (a Auditor) scanUndelivered(from, to uint64) (end, live uint64) {
	b, off := a.firstLive(a.g.blockHint, from)
	for blocks, left := SkipsMax, a.g.set.Store.ScanLimit(); b != nil && off < to && blocks > 0 && left > 0; blocks-- {
		for ; off < min(b.End(), to); off, left = off+1, left-1 {
			if a.g.Undelivered(b, uint32(off-b.Base), a.now) {
				live++
			}
		}
		b, off = a.firstLive(b, off)
	}
	return min(off, to), live
}

// liveUndelivered is Query.UndeliveredFrom for any offset.
func (a Auditor) liveUndelivered(from uint64) uint64 {
	b, from := a.firstLive(a.g.blockHint, from)
	if b == nil {
		return 0
	}
	n, err := Query(a).UndeliveredFrom(from)
	store.MustRead(err)
	return n
}

// A sighting is the last count of expired messages that a query has derived, and when it first did.
type sighting struct {
	count uint64
	at    int64
}

// firstSeen returns when this node first derived a count of expired messages. It stands in for the time of the last
// expiry, which is not recorded.
func (a Auditor) firstSeen(count uint64) int64 {
	seen := &a.g.Losses.expiredSeen
	if s := seen.Load(); s != nil && s.count == count {
		return min(s.at, a.now)
	}
	seen.Store(&sighting{count, a.now})
	return a.now
}

// CatchUp counts the messages that have expired undelivered, up to the first live one ahead of the cursors. Call it
// before delivering, so that a new delivery cannot cancel a loss that a query has reported.
func (a Auditor) CatchUp() {
	if len(a.g.Losses.Ledger.Credits) > 0 {
		a.WriteOff(0, proto.NotLost)
	}
}

// WriteOff counts the undelivered messages below offset to as lost for a reason. Those that are known to have expired
// count as expired instead.
func (a Auditor) WriteOff(to uint64, why proto.LossReason) {
	l := &a.g.Losses
	if !l.counted() {
		return
	}
	l.Add(proto.LostExpired, l.Ledger.Close(a.frontier()))
	if l.recordsOffsets(why) {
		l.offsets.RecordUnreceived(&l.Ledger, to, why)
	}
	var expired uint64
	if to > l.Ledger.Low && a.looksPastFrontier() {
		expired = a.expiredBelow(a.scanUndelivered(l.Ledger.Low, to))
	}
	l.Add(proto.LostExpired, expired)
	l.Add(why, l.Ledger.Close(to)-expired)
	if why == proto.LostRemoved {
		a.g.Cleanup.noteTrim()
	}
	a.g.dirty = true
}

// abandon is WriteOff for a command that moves the cursors and then calls resetLedger. It first counts the expired
// messages that follow a live one, which resetLedger cannot tell from those that expired before the group existed.
func (a Auditor) abandon(to uint64, why proto.LossReason) {
	l, end := &a.g.Losses, a.g.Topic.Next()
	if !l.counted() {
		return
	}
	if live, exact := a.buildLedger(); exact {
		owed := l.Ledger.Unaccounted(end)
		l.Add(proto.LostExpired, owed-min(owed, live.Unaccounted(end)))
		l.Ledger = live
	}
	a.WriteOff(to, why)
}

// resetLedger rebuilds the ledger, so that only the messages that are now live and undelivered can later be lost.
func (a Auditor) resetLedger() {
	if g := a.g; g.Losses.counted() {
		g.Losses.Ledger, _ = a.buildLedger()
		g.set.Parking.reread(g)
		g.dirty = true
	}
}

// buildLedger builds a ledger by scanning a bounded number of live messages. If more remain, exact is false, and it
// assumes that none of the rest has expired and that everything below a deployment's cursor was delivered.
func (a Auditor) buildLedger() (l ledger.Ledger, exact bool) {
	g, t := a.g, a.g.Topic
	b, off := a.firstLive(nil, g.Cursors.Nearest())
	l.Low = off
	if !t.ExpiresOutOfOrder() && t.Marked() == 0 && g.Unacked.Ahead() == 0 && len(g.Cursors.Deployments()) == 0 {
		return l, true
	}
	for blocks, left := SkipsMax, g.set.Store.ScanLimit(); b != nil && blocks > 0 && left > 0; left-- {
		if !g.Undelivered(b, uint32(off-b.Base), a.now) {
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
	from := max(off, g.Cursors.Furthest())
	l.Add(off, from, from-off)
	given := t.MarksIn(from, t.Next())
	for c := range g.Unacked.ChunksIn(from, t.Next()) {
		if c.Base() >= from && c.Summarized(a.now) {
			given += uint64(c.Len()) - c.Deleted()
			continue
		}
		c.EachIn(from, t.Next(), func(off uint64, m *life.Message) {
			if _, there := g.DeadLetters.view(off, m, a.now); there && !t.Removed(off) {
				given++
			}
		})
	}
	l.Add(from, t.Next(), given)
	return l, false
}
