package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// A backlog that has reached its retention delivers each message just before it expires, so the message
// becomes a dead letter while its handler runs. That delivery's result still counts. It has no deadline,
// because a lease cannot be extended past the expiry.

// AwaitsResult reports whether the entry is a dead letter whose last delivery can still be acknowledged or released.
func (l *Lease) AwaitsResult() bool { return l.flags&flagUnsettled != 0 }

// ExpiredForConsumers reports whether, from feature level 10, an entry is a dead letter that has outlived its message and awaits no
// result. A consumer cannot tell it from a message that was deleted.
func (a Auditor) ExpiredForConsumers(off uint64, l *Lease) bool {
	return l.state == DeadLetter && !l.AwaitsResult() && a.Gs.Store.Level >= feature.Level10 && a.outlivesMessage(off, l)
}

// SettleLate applies a delivery's result to the dead letter that awaits it: an acknowledgement removes the
// dead letter, and a release records the error.
func (gs *Set) SettleLate(g *Group, off uint64, l *Lease, v *proto.SettleView) errs.Code {
	switch {
	case v.Op == proto.Acknowledge, v.Op == proto.AcknowledgeCoalesced:
		g.Acknowledge(off, l)
		gs.NoteAcknowledged(g, off)
	case v.Op == proto.Release, v.Op == proto.Postpone, v.Op == proto.Reject, v.Op == proto.Snooze,
		v.Op == proto.Extend && v.Visibility == 0:
		l.flags &^= flagUnsettled
		g.setLastError(off, v.Reason)
		g.touch(off)
	default:
		return errs.NotInFlight
	}
	return errs.OK
}

// FindAcknowledgeable is FindID that also finds a dead letter that awaits its result.
func (g *Group) FindAcknowledgeable(id proto.StreamID, now int64) (uint64, *Lease) {
	g.assertFolded()
	return g.findWith(id, func(off uint64, l *Lease) bool {
		if !l.AwaitsResult() {
			return g.isPending(off, l, now)
		}
		g.Observe(off, l)
		return true
	})
}
