package group

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 10, one message can be cancelled, retried or snoozed.
//
// A cancellation is counted at once, and ends the message as an acknowledgement would. Only a running lease of the queue protocol
// stays, because its handler still holds a key and a share of the group's concurrency. That lease is marked. It has no delivery left and
// makes no dead letter, so whatever ends it removes the entry, and counts nothing more.

// Cancelled reports whether the entry is the lease of a cancelled message.
func (l *Lease) Cancelled() bool { return l.flags&flagCancelled != 0 }

// requeued reports whether the message has not been delivered since a redrive or a request to retry it.
func (l *Lease) requeued() bool { return l.flags&flagRequeued != 0 }

// Requeued counts such messages as of the last Fold, without reading a chunk.
func (g *Group) Requeued() (n int) {
	for _, c := range g.Chunks { // the order does not affect a sum
		if c.Evicted() {
			for _, k := range c.Summary.classes {
				n += int(k.requeued)
			}
		}
		for i := range c.slots {
			if c.slots[i].requeued() {
				n++
			}
		}
	}
	return n
}

// Cancel cancels a pending message or a dead letter.
func (gs *Set) Cancel(g *Group, off uint64, l *Lease) {
	g.assertClean()
	if !l.HeldByHTTP(gs.Store.Stamp.Cluster) {
		g.end(off, l, proto.Cancelled)
		gs.NoteAcknowledged(g, off)
		return
	}
	g.loseAt(off, proto.Cancelled)
	l.flags, l.routed = l.flags|flagCancelled, false
	g.touch(off)
}

// CancelUndelivered cancels message i of b, which the group has yet to deliver.
func (gs *Set) CancelUndelivered(g *Group, b *block.Block, i uint32) {
	g.assertClean()
	off := b.Base + uint64(i)
	g.received(off)
	gs.finishAhead(g, b, i)
	g.loseAt(off, proto.Cancelled)
	g.withdraw(b, i)
	gs.NoteAcknowledged(g, off)
}

// SettleCancelled applies a consumer's request to the lease of a cancelled message. Any result ends the lease, and nothing prolongs it.
func (gs *Set) SettleCancelled(g *Group, off uint64, l *Lease, v *proto.SettleView) errs.Code {
	if v.Op == proto.Route || v.Op == proto.Extend && v.Visibility > 0 {
		return errs.Cancelled
	}
	g.end(off, l, proto.NotLost)
	gs.NoteAcknowledged(g, off)
	return errs.OK
}

// RetryNow makes a waiting message or a dead letter ready.
func (gs *Set) RetryNow(g *Group, off uint64, l *Lease) {
	g.assertClean()
	now := gs.Store.Stamp.Cluster
	if l.state == DeadLetter {
		g.Redrive(off, l, now)
		return
	}
	g.countExpiredLease(l)
	g.setOwner(off, l, nil)
	l.deadline = min(l.Due(), now)
	l.state, l.flags, l.routed = Released, flagRequeued, false
	g.touch(off)
	g.schedule(&g.retries, order.Timer{At: l.deadline, Off: off})
}

// Snooze ends a lease without counting a failure, and makes the message wait until the given time.
func (gs *Set) Snooze(g *Group, off uint64, l *Lease, until int64) {
	l.forgetExpiredLeases()
	gs.HandOffUntil(g, off, l, until)
}

// HandOffUntil is Snooze for a message whose handler has not run.
func (gs *Set) HandOffUntil(g *Group, off uint64, l *Lease, until int64) {
	switch {
	case !g.awaitsSeek(off) && g.parksBefore(off, l, until):
		g.Exhaust(off, l, gs.Store.Stamp.Cluster, proto.ParkExpired)
	case l.Handoffs() < limits.HandoffsMax:
		g.HandOff(off, l, until)
	default:
		g.TakeBack(off, l, until)
	}
}

// jobMarks returns what a chunk's row stores of this file's transitions.
func (l *Lease) jobMarks() byte {
	return proto.Flags(l.Cancelled(), l.requeued(), l.reason == wasRestarted && !l.Idle())
}

func (l *Lease) parseJobMarks(r *proto.Reader) {
	marks := r.Flags(3)
	if marks&1 != 0 {
		l.flags |= flagCancelled
	}
	if marks&2 != 0 {
		l.flags |= flagRequeued
	}
	if marks&4 != 0 {
		l.reason = wasRestarted
	}
	if l.Cancelled() && l.state != Leased || l.requeued() && l.state != Released || marks != l.jobMarks() {
		r.Fail()
	}
}
