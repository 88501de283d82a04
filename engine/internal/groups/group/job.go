package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/block"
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

// Snooze ends a lease without counting a failure, and makes the message wait until the given time.
func (l *Leases) Snooze(off uint64, m *life.Message, until int64) {
	m.HandlerReturns()
	l.HandOffUntil(off, m, until)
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
