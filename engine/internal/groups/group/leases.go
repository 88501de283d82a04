package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Leases is the part of a group that delivers messages over the queue protocol, and ends their deliveries.
type Leases struct {
	g *Group
	// epoch numbers the leases. It never decreases, so receipts are unique.
	epoch                         uint64
	delivered, redelivered, acked uint64
	restores                      restores

	// claims is the index by concurrency key, or nil until it is needed.
	claims *keyClaims
	// Ages is the recent peak of the messages' age at delivery in ms, and Counts that of finished messages' deliveries.
	Ages, Counts Peak
}

// Delivered counts all deliveries.
func (l *Leases) Delivered() uint64 { return l.delivered }

// Redelivered counts the deliveries that were not a message's first.
func (l *Leases) Redelivered() uint64 { return l.redelivered }

// Acked counts the acknowledgements.
func (l *Leases) Acked() uint64 { return l.acked }

func (l *Leases) nextEpoch() uint64 {
	l.epoch++
	return l.epoch
}

// skipEpochs passes the epochs that lost log entries may have used.
func (l *Leases) skipEpochs() {
	l.epoch += store.RecoverySkip
	l.g.dirty = true
}

func (l *Leases) lease(visibility int64) life.Lease {
	now := l.g.now()
	return life.Lease{Epoch: l.nextEpoch(), Start: now, Deadline: now + visibility}
}

// expiredMax returns the number at which a message stops counting its expired leases.
func (l *Leases) expiredMax() uint8 {
	switch rules := l.g.Rules(); {
	case rules.ProvesCulprits:
		return limits.ExpiredLeasesMax
	case rules.CountsExpiredLeases:
		return life.SuspectFrom
	default:
		return 0
	}
}

// track adds message i of b to the unacknowledged set. An event must follow at once.
func (l *Leases) track(b *block.Block, i uint32) *life.Message {
	g := l.g
	g.Losses.offsets.Forget(b.Base + uint64(i))
	return g.Unacked.Add(b, i, g.DeadLetters.promise(b, i))
}

// Start leases message i of b. m is nil for its first delivery. If another lease holds its concurrency key, the result
// is nil, with errs.Coalesced or errs.KeyBusy.
func (l *Leases) Start(b *block.Block, i uint32, m *life.Message, visibility int64) (*life.Message, errs.Code) {
	g, off := l.g, b.Base+uint64(i)
	if m == nil {
		g.Losses.received(off)
		m = l.track(b, i)
	}
	wasCoalesced := m.Coalesced()
	g.Unacked.Apply(off, m, m.Deliver(l.lease(visibility), l.expiredMax()))
	if key := b.Key(i); key.Coalesces() {
		if code := l.claimKey(off, m, key.ID(), wasCoalesced); code != errs.OK {
			return nil, code
		}
	}
	l.delivered++
	if m.Count() > 1 {
		l.redelivered++
	}
	return m, errs.OK
}

// DeliverNew is Start for the first delivery, which it appends to ds.
func (l *Leases) DeliverNew(ds []proto.Delivery, b *block.Block, i uint32, visibility int64) []proto.Delivery {
	l.g.Stream.loseCount() // keeping it would slow every receive
	m, _ := l.Start(b, i, nil, visibility)
	if m == nil {
		return ds
	}
	return l.appendDelivery(ds, b, i, m)
}

// DeliverAgain is Start for a retry, which it adds to ds. It reports false, and does nothing, if the response cannot
// take the message.
//
// Some consumers process a response in order and abandon the rest at the first failure, so one poison message could use
// up the deliveries of those behind it. A message on its last delivery therefore goes first in a small response, which
// holds only one such message (oneLast). Push subscriptions do not need this, because they send each on its own.
func (l *Leases) DeliverAgain(ds []proto.Delivery, v *proto.ReceiveView, b *block.Block, off uint64, m *life.Message,
	bytes *proto.ReplyBudget, oneLast *bool) ([]proto.Delivery, bool) {
	g, i := l.g, uint32(off-b.Base)
	last := g.Rules().LastDeliveryGoesFirst && !v.Existing && v.Max <= limits.ReceiveMessagesMax && g.DeadLetters.hasOneLeft(m)
	if last && *oneLast || !bytes.Charge(ReplySize(m, b, i), !bytes.NonEmpty) {
		return ds, false
	}
	if _, code := l.Start(b, i, m, v.Visibility); code != errs.OK {
		return ds, true
	}
	if last {
		*oneLast = true
		return slices.Insert(ds, 0, l.DeliveryIn(b, i, m)), true
	}
	return l.appendDelivery(ds, b, i, m), true
}

// FinishReceive counts the deliveries of one receive against the group's rate, and records their consumer and ages.
func (l *Leases) FinishReceive(ds []proto.Delivery, consumer []byte) {
	g, now := l.g, l.g.set.Store.Stamp
	g.Rates.Take(len(ds), now.Cluster)
	g.set.Large.Weigh(g)
	g.set.Past.RecordConsumer(ds, consumer)
	for i := range ds {
		l.Ages.note(now.Cluster, now.Wall-ds[i].PublishedAt)
	}
}

// Route lets a receive by ID take over a live lease as the same delivery.
func (l *Leases) Route(off uint64, m *life.Message) { l.g.Unacked.Apply(off, m, m.Route()) }

// TakeOver gives a routed lease to the consumer that has asked for the message by ID.
func (l *Leases) TakeOver(off uint64, m *life.Message, visibility int64) {
	l.g.Unacked.Apply(off, m, m.TakeOver(l.lease(visibility)))
}

// ExemptHold keeps the lease that a sender has just taken on its own message from using a delivery.
func (l *Leases) ExemptHold(off uint64) {
	if g := l.g; g.Rules().HoldsUseNoDelivery {
		m := g.Unacked.Find(off)
		g.Unacked.Apply(off, m, m.ExemptHold())
	}
}

// Offer makes a new lease count for nothing until its worker extends or ends it.
func (l *Leases) Offer(off uint64, m *life.Message) { l.g.Unacked.Apply(off, m, m.Offer()) }

// Interrupt ends a lease whose worker is stopping. It is a failure if that keeps happening, or if the message must run
// at most once.
func (l *Leases) Interrupt(off uint64, m *life.Message, retryAt int64, text []byte) {
	if p, _ := l.g.Policies.of(m.Dep()); p.maxDeliveries == 1 || m.Interruptions() >= limits.InterruptionsMax {
		l.Fail(off, m, retryAt, text)
		return
	}
	m.Interrupt()
	l.HandOffUntil(off, m, retryAt)
}

// Extend changes the deadline of a live lease.
func (l *Leases) Extend(off uint64, m *life.Message, deadline int64) {
	l.g.Unacked.Apply(off, m, m.Extend(deadline))
}

// TakeBack undoes a delivery. The message is deliverable from the given time.
func (l *Leases) TakeBack(off uint64, m *life.Message, at int64) {
	l.g.Unacked.Apply(off, m, m.TakeBack(at))
}

// HandOff ends a lease without counting a failure. The message is deliverable from the given time.
func (l *Leases) HandOff(off uint64, m *life.Message, at int64) {
	if m.Offered() {
		l.g.Rates.Refund() // a waiting suspect returns every few seconds
	}
	l.g.Unacked.Apply(off, m, m.HandOff(at))
}

// Fail ends a lease without success, and schedules the retry. If there can be none, the group gives up.
func (l *Leases) Fail(off uint64, m *life.Message, retryAt int64, text []byte) {
	g := l.g
	m.HandlerReturns()
	g.Unacked.SetLastError(off, text)
	switch mayGiveUp := !g.Cleanup.awaitsSeek(off); {
	case mayGiveUp && g.DeadLetters.Exhausted(m):
		g.DeadLetters.GiveUp(off, m, proto.ParkReleased)
		g.set.Drops.note(g, off)
	case mayGiveUp && g.DeadLetters.parksBefore(off, m, retryAt):
		g.DeadLetters.GiveUp(off, m, proto.ParkExpired)
	default:
		g.Unacked.Apply(off, m, m.Release(retryAt))
	}
}

// Acknowledge ends a message that a consumer has processed, and those that were coalesced with it. It invalidates every
// *life.Message.
func (l *Leases) Acknowledge(off uint64, m *life.Message) {
	holder := l.holdsKey(off, m)
	l.acknowledgeOne(off, m)
	if holder {
		l.cover(off)
	}
}

func (l *Leases) acknowledgeOne(off uint64, m *life.Message) {
	l.acked++
	if m.Redriven() != life.NotRedriven {
		l.recordAction(off, m, proto.NotLost)
	}
	l.end(off, m, proto.NotLost)
}

// end finishes with a message for a command, as lost unless why is NotLost.
func (l *Leases) end(off uint64, m *life.Message, why proto.LossReason) {
	l.leave(off, m, m.Deadline(), why, !l.g.Cursors.Passed(off, m.Dep()))
	l.g.set.Drops.note(l.g, off)
}

// Remove takes a message out of the unacknowledged set, wherever the cursors are. It counts as lost unless why is
// NotLost, or its outcome was counted before. The group must be folded.
func (l *Leases) Remove(off uint64, m *life.Message, why proto.LossReason) {
	l.leave(off, m, m.Deadline(), why, false)
}

// leave is the last step of every message. With stays, it stays as finished until a cursor passes it. leaseEnd is for
// the message's timeline. leave reports whether the outcome has yet to be counted, and does that for a loss.
func (l *Leases) leave(off uint64, m *life.Message, leaseEnd int64, why proto.LossReason, stays bool) (counts bool) {
	if m.Pending() {
		l.recordLast(off, m, leaseEnd)
	}
	var e life.Effects
	if stays {
		e = m.Finish()
	} else {
		e = m.Remove()
	}
	if e.Has(life.CountOutcome) && why != proto.NotLost {
		l.g.Losses.addOne(off, why)
	}
	l.g.Unacked.Apply(off, m, e)
	return e.Has(life.CountOutcome)
}

// skip finishes message i of b, which is undelivered and ahead of the cursors.
func (l *Leases) skip(b *block.Block, i uint32) {
	g, off := l.g, b.Base+uint64(i)
	m := l.track(b, i)
	e := m.Skip(l.nextEpoch(), g.now())
	l.recordLast(off, m, 0)
	g.Unacked.Apply(off, m, e)
	g.grow(48)
}

// FoldForSettle folds as much of an overdue group as the settlement of one lease depends on. That is its own message,
// unless it holds a concurrency key or the group may have no room for the error text.
func (l *Leases) FoldForSettle(off uint64, text []byte) {
	g := l.g
	switch m := g.Unacked.Find(off); {
	case m == nil:
	case m.Claims() > 0 || !g.Unacked.HasRoomForError(len(text)):
		g.Fold()
	default:
		g.Unacked.FoldMessage(off, m, g.now())
	}
}
