package group

import (
	"strings"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// A message is spent when the lease of its last allowed delivery (MaxDeliveries) has expired. Nothing is written at that moment: the state
// follows from the deadline, the delivery count and the settings. Group.Fold later turns the message into a dead letter. Rows and hashes
// always encode a spent message as a dead letter, so replicas that call Fold at different times have equal state. Fold runs to completion
// before the group's settings change. From feature level 5 the same holds for a failed message that
// expires in a group that keeps dead letters.

// spent reports whether the lease of the message's last allowed delivery ended by now, and before the message expired.
func (g *Group) spent(off uint64, l *Lease, now int64) bool {
	return l.state == Leased && l.deadline <= now && l.deadline < l.expiry && g.Exhausted(l) && !g.awaitsLimit(off, l)
}

// outOfTime reports whether a pending message expires by the given time, and then becomes a dead letter.
func (g *Group) outOfTime(off uint64, l *Lease, at int64) bool {
	if l.expiry > at || l.Idle() || !g.parksOnExpiry() {
		return false
	}
	evenUndelivered := g.parking != nil || l.redriven() && *g.level >= feature.Level7
	return (l.Attempts() > 0 || evenUndelivered) && g.keepsDeadLetter(off, l) &&
		(l.deleteBy == 0 || l.deleteBy > l.expiry || g.policy(l).insists())
}

// keepsDeadLetter reports whether a message that is out of deliveries becomes a dead letter. A deleted message does not, since it could be neither
// shown nor redriven.
func (g *Group) keepsDeadLetter(off uint64, l *Lease) bool {
	return !l.Cancelled() && g.parks(l) && (*g.level < feature.Level2 || !g.Topic.Removed(off))
}

// deadLetterRetention is how long a dead letter is kept by default. Below feature level 10, some are kept only
// for the rest of their message's retention.
const deadLetterRetention = 7 * 24 * time.Hour

func (g *Group) asDeadLetter(l *Lease, why proto.ParkReason) Lease {
	p := *l
	p.state, p.flags, p.routed, p.consumer, p.reason, p.coalesced = DeadLetter, g.notices.flags(), false, 0, why, false
	policy := g.policy(l)
	outlives := *g.level >= feature.Level10 || policy.parkedRetention > 0 || g.notices.enabled ||
		why == proto.ParkExpired || why == proto.ParkRejected && *g.level >= feature.Level9
	// A release dates its dead letter before the expiry.
	if why == proto.ParkExpired && l.state == Leased && l.deadline == l.expiry && *g.level >= feature.Level8 {
		p.flags |= flagUnsettled
	}
	if outlives && p.expiry != order.Never {
		if until := policy.keptUntil(p.deadline, p.deleteBy); until > p.expiry {
			p.expiry, p.retained = until, true
		}
	}
	return p
}

// giveUp turns a message that gets no further delivery into a dead letter, or counts it as lost.
func (g *Group) giveUp(off uint64, l *Lease, now int64, why proto.ParkReason) {
	if !g.keepsDeadLetter(off, l) {
		if l.expiry <= now {
			g.RemoveAsLost(off, l, g.lossOnGiveUp(l))
		} else {
			g.end(off, l, g.lossOnGiveUp(l))
		}
		return
	}
	p := g.asDeadLetter(l, why)
	if p.expiry <= now {
		g.RemoveAsLost(off, l, g.lossOnGiveUp(l))
		return
	}
	if !p.errorIsCurrent() {
		g.setLastError(off, nil)
	}
	if l.Running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.setOwner(off, l, nil)
	}
	later := p.expiry != l.expiry
	*l = p
	g.touch(off) // rewrite the chunk's row: it may still name the message's former consumer, which can now be deleted
	if l.retained {
		g.keep(off)
	}
	g.countDeadLetters(1)
	g.indexNotice(off, l)
	if later {
		g.schedule(&g.Expiring, order.Timer{At: p.expiry, Off: off})
	}
}

// View returns an unacknowledged message's state with lease and message expiries up to now applied, and false if they remove it.
func (g *Group) View(off uint64, l *Lease, now int64) (Lease, bool) {
	v := *l
	switch {
	case !g.spent(off, l, now):
		if g.outOfTime(off, l, now) {
			v.deadline = v.expiry
			v = g.asDeadLetter(&v, proto.ParkExpired)
		}
	case g.keepsDeadLetter(off, l):
		v = g.asDeadLetter(l, proto.ParkLeaseExpired)
	case g.Passed(off, l.dep):
		return v, false
	default:
		v.state, v.flags, v.deadline, v.routed, v.consumer = AckedAhead, 0, order.Never, false, 0
	}
	return v, v.expiry > now
}

// FailDelivery ends a lease without success, and schedules the retry. If there can be none, the
// message becomes a dead letter or is lost.
func (gs *Set) FailDelivery(g *Group, off uint64, l *Lease, retryAt int64, text []byte) {
	l.forgetExpiredLeases()
	g.setLastError(off, text)
	switch {
	case g.awaitsSeek(off):
		g.release(off, l, retryAt)
	case g.Exhausted(l):
		g.Exhaust(off, l, gs.Store.Stamp.Cluster, proto.ParkReleased)
		gs.NoteAcknowledged(g, off)
	case g.parksBefore(off, l, retryAt):
		g.Exhaust(off, l, gs.Store.Stamp.Cluster, proto.ParkExpired)
	default:
		g.release(off, l, retryAt)
	}
}

// parksBefore reports whether a message would become a dead letter before a delivery at the given time.
func (g *Group) parksBefore(off uint64, l *Lease, at int64) bool {
	return g.outOfTime(off, l, at) || l.expiry <= at && *g.level >= feature.Level10 && g.keepsDeadLetter(off, l)
}

// MayReject reports whether Reject would keep the message as a dead letter.
func (g *Group) MayReject(off uint64, l *Lease) bool {
	return g.keepsDeadLetter(off, l) && !g.awaitsSeek(off)
}

// Reject ends a lease with a final error, and makes the message a dead letter.
func (gs *Set) Reject(g *Group, off uint64, l *Lease, text []byte) {
	l.forgetExpiredLeases()
	g.setLastError(off, text)
	g.Exhaust(off, l, gs.Store.Stamp.Cluster, proto.ParkRejected)
	gs.NoteAcknowledged(g, off)
}

// Redrive makes a dead letter deliverable at the given time, with a new allowance of deliveries.
func (g *Group) Redrive(off uint64, l *Lease, at int64) {
	g.assertClean()
	g.countDeadLetters(-1)
	g.clearNotice(off, l)
	if g.notices.enabled { // the epoch names a parking, and the message can be parked again without a delivery
		g.epoch++
		l.epoch = g.epoch
	}
	l.state, l.deadline, l.exempt = Released, at, l.count
	l.flags &^= flagUnsettled
	if *g.level >= feature.Level6 {
		l.reason, g.hasRedriven = wasRedriven, true
	}
	if *g.level >= feature.Level10 {
		l.reason, l.flags = wasRestarted, l.flags|flagRequeued
	}
	g.touch(off)
	g.schedule(&g.retries, order.Timer{At: at, Off: off})
}

// DropDeadLetter counts a dead letter as lost, and below feature level 5 also as acknowledged.
func (gs *Set) DropDeadLetter(g *Group, off uint64, l *Lease) {
	g.assertClean()
	if gs.Store.Level < feature.Level5 {
		g.acked++
	}
	gs.NoteAcknowledged(g, off)
	g.end(off, l, proto.LostDropped)
}

// LoseDeadLetters removes, from feature level 5, the dead letters that have outlived a damaged
// message, and reports whether there were any. Fold must have run on the topic's groups.
func (gs *Set) LoseDeadLetters(t *topic.Topic, id proto.MessageID) (bool, error) {
	if gs.Store.Level < feature.Level5 {
		return false, nil
	}
	off, found, err := gs.Topics.OffsetOf(t, id)
	if !found || err != nil || !KeepsDeadLetter(t, off) {
		return false, err
	}
	for _, inc := range order.SortedKeys(Of(t).ByInc) {
		if g := Of(t).ByInc[inc]; g.Retained.Has(off) {
			g.RemoveAsLost(off, g.Find(off), proto.LostDamaged)
			gs.Store.DirtyBytes.Add(24)
		}
	}
	return true, nil
}

// Exhaust makes a leased or released message a dead letter now, or counts it as lost.
func (g *Group) Exhaust(off uint64, l *Lease, now int64, why proto.ParkReason) {
	l.deadline = now
	g.giveUp(off, l, now, why)
	g.dirty = true
	if g.Find(off) != nil {
		g.touch(off)
	}
}

// Exhausted reports whether a pending entry has used all its allowed deliveries, or is cancelled.
func (g *Group) Exhausted(l *Lease) bool {
	most := g.policy(l).maxDeliveries
	return most > 0 && l.count-l.exempt >= most || l.Cancelled()
}

// lastDelivery reports whether the message's next delivery is the last that the group's MaxDeliveries allows.
func (g *Group) lastDelivery(l *Lease) bool {
	most := g.policy(l).maxDeliveries
	return most > 0 && l.count-l.exempt >= most-1
}

// matchesFilter reports whether a dead letter satisfies the filter's time and error conditions.
func matchesFilter(f *proto.ParkedFilter, g *Group, off uint64, l *Lease, wallWhen func(int64) int64) bool {
	at := wallWhen(l.deadline)
	return (f.Since == 0 || at >= f.Since) && (f.Until == 0 || at < f.Until) && (f.Error == "" || strings.Contains(g.RecordedError(off, l), f.Error))
}

// deadLettersFrom visits the dead letters at or after offset from, in order, until visit returns false.
func (g *Group) deadLettersFrom(from uint64, now int64, visit func(off uint64, l *Lease) bool) {
	from = max(from, g.Topic.First())
	for c := range g.ChunksIn(from, order.Endless) {
		if c.mayHaveDeadLetters(now) && !g.scanChunk(c, from, func(off uint64, l *Lease) bool {
			v, ok := g.View(off, l, now)
			return !ok || v.state != DeadLetter || g.Topic.Removed(off) || visit(off, &v)
		}) {
			return
		}
	}
}

// SelectDeadLetters returns the offsets of up to limit dead letters that match f, and the offset to resume from (0 at the end).
func (gs *Set) SelectDeadLetters(g *Group, f *proto.ParkedFilter, from uint64, limit int, now int64) (offs []uint64, next uint64, err error) {
	if len(f.IDs) > 0 || len(f.Streams) > 0 {
		// Look the IDs up directly instead of scanning the dead letters.
		seen := make(map[uint64]bool)
		take := func(off uint64, l *Lease) {
			if l == nil || seen[off] || off < from || len(offs) == limit || g.Topic.Removed(off) {
				return
			}
			if v, ok := g.View(off, l, now); ok && v.state == DeadLetter && matchesFilter(f, g, off, &v, gs.Store.WallWhen) {
				seen[off] = true
				offs = append(offs, off)
			}
		}
		for _, id := range f.IDs {
			off, ok, err := gs.Topics.OffsetOf(g.Topic, id)
			if err != nil {
				return nil, 0, err
			}
			if ok {
				take(off, g.Find(off))
			}
		}
		for _, id := range f.Streams {
			take(g.findWith(id, func(off uint64, l *Lease) bool {
				v, ok := g.View(off, l, now)
				return ok && v.state == DeadLetter
			}))
		}
		return offs, 0, nil
	}
	looks := gs.Store.ScanLimit()
	g.deadLettersFrom(from, now, func(off uint64, l *Lease) bool {
		looks--
		if looks < 0 {
			next = off
			return false
		}
		if !matchesFilter(f, g, off, l, gs.Store.WallWhen) {
			return true
		}
		if len(offs) == limit {
			next = off
			return false
		}
		offs = append(offs, off)
		return true
	})
	return offs, next, nil
}

// keep records that the dead letter at off is retained past the message's expiry.
func (g *Group) keep(off uint64) {
	if gs := g.pager.gs; gs != nil && gs.Store.Applying {
		gs.Store.Uncopied.Add(1)
	}
	g.Retained.Add(off>>topic.WordShift, topic.OffsetBit(off))
	g.Topic.RecheckCopies(off>>topic.WordShift, topic.OffsetBit(off))
}

// unkeep records that the dead letters with offsets in [from, to) were removed from the group, so that the next checkpoint can delete the
// copies that outlive their messages' retention.
func (g *Group) unkeep(from, to uint64) {
	for ; from < to && len(g.Retained) > 0; from = (from>>topic.WordShift + 1) << topic.WordShift {
		word, mask := from>>topic.WordShift, ^(topic.OffsetBit(from) - 1)
		if to>>topic.WordShift == word {
			mask &= topic.OffsetBit(to) - 1
		}
		mask &= g.Retained[word]
		if mask != 0 {
			g.Retained.Remove(word, mask)
			g.Topic.RecheckCopies(word, mask)
		}
	}
}

// unkeepAll records that all dead letters of a deleted group are gone, so that the next checkpoint can delete their copies.
func (g *Group) unkeepAll() {
	for word, mask := range g.Retained {
		g.Topic.RecheckCopies(word, mask)
	}
}

// SizeIn estimates the size of the i-th message of block b, for a redelivery under lease l. The estimate is the same on every node.
func (l *Lease) SizeIn(b *block.Block, i uint32) uint64 {
	if l.retained {
		return keptBytes
	}
	return b.SizeOf(i)
}
