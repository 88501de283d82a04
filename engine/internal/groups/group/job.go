package group

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// One message can be cancelled, retried or snoozed.

// Cancel cancels a pending message or a dead letter. That is counted at once, and ends the message as an
// acknowledgement would. Only a running lease of the queue protocol stays, as life.Cancelled.
func (l *Leases) Cancel(off uint64, m *life.Message) {
	g := l.g
	g.assertClean()
	l.recordAction(off, m, proto.Cancelled)
	if !m.HeldByHTTP(g.now()) {
		l.end(off, m, proto.Cancelled)
		return
	}
	g.Losses.addOne(off, proto.Cancelled)
	g.Unacked.Apply(off, m, m.Cancel())
}

// CancelUndelivered cancels message i of b, which the group has yet to deliver.
func (l *Leases) CancelUndelivered(b *block.Block, i uint32) {
	g, off := l.g, b.Base+uint64(i)
	g.assertClean()
	g.Losses.received(off)
	l.skip(b, i)
	l.recordAction(off, nil, proto.Cancelled)
	g.Losses.addOne(off, proto.Cancelled)
	g.Keys.withdraw(b, i)
	g.set.Drops.note(g, off)
}

// SettleCancelled applies a consumer's request to the lease of a cancelled message. Any result ends the lease, and
// nothing prolongs it.
func (l *Leases) SettleCancelled(off uint64, m *life.Message, v *proto.SettleView) errs.Code {
	if v.Op == proto.Route || v.Op == proto.Offer || v.Op == proto.Extend && v.Visibility > 0 {
		return errs.Cancelled
	}
	l.end(off, m, proto.NotLost)
	return errs.OK
}

// RetryNow makes a waiting message or a dead letter ready.
func (l *Leases) RetryNow(off uint64, m *life.Message) {
	g := l.g
	g.assertClean()
	if m.DeadLetter() {
		g.DeadLetters.Redrive(off, m, g.now())
	} else {
		g.Unacked.Apply(off, m, m.Retry(g.now(), l.expiredMax()))
	}
}

// Restore makes a message ready with which the group has finished. m is nil if a cursor has passed it, and the message
// is then message i of b.
func (l *Leases) Restore(off uint64, m *life.Message, b *block.Block, i uint32) {
	g := l.g
	g.assertClean()
	if m == nil {
		m = l.track(b, i)
	}
	l.restores.add(off)
	g.dirty = true
	g.Losses.offsets.Forget(off)
	g.Stream.loseCount()
	g.Unacked.Apply(off, m, m.Restore(l.nextEpoch(), g.now()))
}

// restores counts a group's restored messages, and lists the offsets of the last ones, oldest first.
type restores struct {
	count uint64
	last  []uint64
}

// restoresMax bounds restores.last.
const restoresMax = 32

func (r *restores) add(off uint64) {
	r.count, r.last = r.count+1, append(r.last[max(len(r.last)+1-restoresMax, 0):], off)
}

func (r *restores) append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, r.count), uint64(len(r.last)))
	for _, off := range r.last {
		b = binary.AppendUvarint(b, off)
	}
	return b
}

func (r *restores) parse(row *proto.Reader) {
	r.count = row.Uvarint()
	for range row.Count(1) {
		r.last = append(r.last, row.Uvarint())
	}
}

// Restores counts the calls of Restore.
func (l *Leases) Restores() uint64 { return l.restores.count }

// RestoredSince reports whether the message at off may have been restored since Restores returned count.
func (l *Leases) RestoredSince(count, off uint64) bool {
	r, listed := &l.restores, uint64(len(l.restores.last))
	return count > r.count || r.count-count > listed || slices.Contains(r.last[listed-(r.count-count):], off)
}

// Snooze ends a lease without counting a failure, and makes the message wait until the given time. With wholeKey it
// reports whether it has paused the message's key instead, so that resuming the key releases the message too.
func (l *Leases) Snooze(off uint64, m *life.Message, until int64, text []byte, wholeKey bool) (covered bool) {
	m.HandlerReturns()
	if len(text) > 0 {
		l.g.Unacked.SetLastError(off, text)
	}
	covered = l.SnoozeKey(off, m, until, wholeKey)
	if covered {
		until = l.g.now()
	}
	l.HandOffUntil(off, m, until)
	return covered
}

// SnoozeKey pauses the key of a snoozed message if wholeKey asks for that, and reports whether it could. An ordered key
// waits for its snoozed message anyway, so it is also paused if the message does not last that long.
func (l *Leases) SnoozeKey(off uint64, m *life.Message, until int64, wholeKey bool) (covered bool) {
	g := l.g
	standsIn := g.Settings.Ordered && (m.Expiry() <= until || m.DeadLetter())
	if !wholeKey && !standsIn || !g.Keyed() || !g.Rules().ManagesKeys || g.Topic.Removed(off) {
		return false
	}
	b, i, err := g.set.Topics.BlockAt(g.Topic, g.blockHint, off)
	store.MustRead(err)
	key := b.Key(i).ID()
	if key != 0 {
		g.KeySettings.snooze(key, until)
	}
	return wholeKey && key != 0
}

// HandOffUntil is Snooze for a message whose handler has not run.
func (l *Leases) HandOffUntil(off uint64, m *life.Message, until int64) {
	switch g := l.g; {
	case !g.Cleanup.awaitsSeek(off) && g.DeadLetters.parksBefore(off, m, until):
		g.DeadLetters.GiveUp(off, m, proto.ParkExpired)
	case m.Handoffs() < limits.HandoffsMax:
		l.HandOff(off, m, until)
	default:
		l.TakeBack(off, m, until)
	}
}
