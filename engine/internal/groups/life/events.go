package life

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// A Lease is the right to a message for some time.
type Lease struct {
	Epoch           uint64
	Start, Deadline int64
}

func (m *Message) grant(l Lease) { m.epoch, m.deliveredAt, m.deadline = l.Epoch, l.Start, l.Deadline }

// withExpiredLease returns the expired leases with that of the present state, if it has one that is no mere offer.
func (m *Message) withExpiredLease(most uint8) uint8 {
	if (held | lapsed).has(m.state) && !m.Offered() && m.expiredLeases < most {
		return m.expiredLeases + 1
	}
	return m.expiredLeases
}

// Deliver leases the message over the queue protocol. An earlier lease counts as expired, up to expiredMax of them.
func (m *Message) Deliver(l Lease, expiredMax uint8) Effects {
	expired := m.withExpiredLease(expiredMax)
	e := m.move(deliver)
	m.expiredLeases = expired
	m.grant(l)
	m.count, m.consumer, m.claims = m.NextCount(), 0, 0
	m.marks &^= early | offered
	return e
}

// Claim leases the message to a Valkey consumer, or with 0 to nobody, and sets its count. isEarly sets Early.
func (m *Message) Claim(l Lease, consumer, count uint32, isEarly bool) Effects {
	e := m.move(claim)
	m.grant(l)
	m.count, m.exempt, m.consumer, m.claims = count, min(m.exempt, count), consumer, 0
	m.marks &^= early | offered
	if isEarly {
		m.marks |= early
	}
	return e
}

// Offer makes a new lease count neither as a delivery nor as an expired lease, until its worker extends or ends it.
func (m *Message) Offer() Effects {
	e := m.move(offer)
	if m.Used() > 0 && !m.Offered() {
		m.exempt++
		m.marks |= offered
	}
	return e
}

// endOffer undoes Offer, because the worker has answered.
func (m *Message) endOffer() {
	if held.has(m.state) && m.Offered() {
		m.exempt -= min(m.exempt, 1)
		m.marks &^= offered
	}
}

// Extend moves the end of the lease.
func (m *Message) Extend(deadline int64) Effects {
	m.endOffer()
	e := m.move(extend)
	m.deadline = deadline
	return e
}

// Route lets a receive by ID take the lease over.
func (m *Message) Route() Effects { return m.move(route) }

// TakeOver replaces a routed lease. It is the same delivery, so the count stays.
func (m *Message) TakeOver(l Lease) Effects {
	e := m.move(takeOver)
	m.grant(l)
	return e
}

// ExemptHold keeps the lease that a sender has just taken on its own message from using a delivery. The protocol does
// not tell a hold that is given back unrun from one that failed.
func (m *Message) ExemptHold() Effects {
	e := m.move(exemptHold)
	m.exempt = m.count
	return e
}

// HoldKey makes a new lease the holder of its message's concurrency key.
func (m *Message) HoldKey() Effects {
	e := m.move(holdKey)
	m.claims = 1
	return e
}

// Absorb counts one more message that will be acknowledged with this holder of a concurrency key.
func (m *Message) Absorb() Effects {
	e := m.move(absorb)
	m.claims++
	return e
}

// Coalesce undoes a delivery, because another lease holds the concurrency key until about the given time.
func (m *Message) Coalesce(at int64) Effects { return m.undeliver(coalesce, at) }

// TakeBack undoes a delivery that no handler has seen. The message is deliverable from the given time.
func (m *Message) TakeBack(at int64) Effects {
	m.endOffer()
	return m.undeliver(takeBack, at)
}

// Return is TakeBack for a first delivery. The message is due before all others.
func (m *Message) Return() Effects {
	e := m.TakeBack(0)
	m.deadline = 0
	return e
}

func (m *Message) undeliver(ev event, at int64) Effects {
	e := m.move(ev)
	m.count--
	m.exempt = min(m.exempt, m.count)
	m.deadline = m.afterBackoff(at)
	return e
}

// Lapse notes that the lease has run out by now.
func (m *Message) Lapse(now int64) Effects {
	e := m.move(lapse)
	if m.Due() <= now {
		e.Tasks &^= SetRetryTimer // ComeDue follows at once
	}
	return e
}

// ComeDue notes that the time of the retry has come.
func (m *Message) ComeDue() Effects {
	e := m.move(comeDue)
	m.marks |= ready
	return e
}

// HandlerReturns notes that the delivery did not kill its worker. It precedes the event that ends the lease: a failure
// is HandlerReturns and Release or Park, and a snooze is HandlerReturns and HandOff.
func (m *Message) HandlerReturns() {
	m.move(handlerReturns)
	m.endOffer()
	m.expiredLeases = 0
}

// Release ends the lease as a failed delivery. The retry is due at the given time, or after the forced backoff.
func (m *Message) Release(at int64) Effects {
	e := m.move(release)
	m.deadline = m.afterBackoff(at)
	return e
}

// HandOff ends the lease without using a delivery. The message is deliverable from the given time.
func (m *Message) HandOff(at int64) Effects {
	m.endOffer()
	e := m.move(handOff)
	m.handoffs++
	m.exempt, m.deadline = min(m.exempt+1, m.count), at
	return e
}

// Interrupt counts a delivery that its worker's stop has ended. It precedes HandOff.
func (m *Message) Interrupt() {
	m.move(interrupt)
	m.interruptions++
}

// Recount sets the delivery count, for XNACK. It precedes Nack, or the event by which the group gives up.
func (m *Message) Recount(count uint32) {
	m.move(recount)
	m.count, m.exempt = count, min(m.exempt, count)
}

// Nack takes the message from its owner. It gets the lease's epoch and start, and is due at its deadline.
func (m *Message) Nack(l Lease) Effects {
	e := m.move(nack)
	m.grant(l)
	m.consumer = 0
	return e
}

// Retry makes a waiting message due by now. expiredMax is as for Deliver.
func (m *Message) Retry(now int64, expiredMax uint8) Effects {
	due, expired := m.Due(), m.withExpiredLease(expiredMax)
	e := m.move(retry)
	m.expiredLeases = expired
	m.deadline, m.consumer = min(due, now), 0
	return e
}

// Cancel cancels a message whose handler is running.
func (m *Message) Cancel() Effects { return m.move(cancel) }

// Restore makes a cancelled message ready again, as a redrive would.
func (m *Message) Restore(epoch uint64, now int64) Effects {
	e := m.move(restore)
	m.grant(Lease{epoch, now, now})
	m.exempt, m.redriven, m.claims = m.count, Restarted, 0
	m.expiredLeases, m.interruptions = min(m.expiredLeases, SuspectFrom), 0
	return e
}

// Parking has the terms on which a message becomes a dead letter.
type Parking struct {
	At     int64
	Reason proto.ParkReason
	// KeepUntil is the dead letter's expiry, unless the message's own is later.
	KeepUntil int64
	// Notice is set if the dead letter is to be announced.
	Notice bool
	// LateResult is set if a handler's result counts although its message has expired meanwhile.
	LateResult bool
}

// Park makes a pending message a dead letter.
func (m *Message) Park(p Parking) Effects {
	ev := park
	if p.LateResult && p.Reason == proto.ParkExpired && m.HasLease() && p.At == m.expiry {
		ev = parkMidDelivery
	}
	return m.parkOn(ev, p)
}

// ParkUndelivered makes a dead letter of a message that expires before its first delivery.
func (m *Message) ParkUndelivered(p Parking, epoch uint64, now int64) Effects {
	e := m.parkOn(parkUndelivered, p)
	m.epoch, m.deliveredAt = epoch, now
	return e
}

func (m *Message) parkOn(ev event, p Parking) Effects {
	e := m.move(ev)
	m.deadline, m.reason, m.redriven, m.consumer = p.At, p.Reason, NotRedriven, 0
	if p.KeepUntil > m.expiry {
		m.expiry = p.KeepUntil
		m.marks |= retained
		e.Tasks |= SetExpiryTimer
	}
	if m.Retained() {
		e.Tasks |= Retain
	}
	if p.Notice {
		m.marks |= unannounced
		e.Tasks |= AddNotice
	}
	return e
}

// Announce records that the dead letter's notice is published.
func (m *Message) Announce() Effects {
	e := m.move(announce)
	e.Tasks |= m.unmark(unannounced)
	return e
}

// FailLate records that the delivery which an unsettled dead letter waited for has failed.
func (m *Message) FailLate() Effects { return m.move(failLate) }

// Redrive makes a dead letter deliverable at the given time, with a new allowance of deliveries. A suspect stays one.
func (m *Message) Redrive(how Redriven, epoch uint64, at int64) Effects {
	ev := redrive
	if how == Restarted {
		ev = restart
	}
	e := m.move(ev)
	m.epoch, m.deadline, m.exempt, m.reason, m.redriven = epoch, at, m.count, proto.ParkUnknown, how
	m.expiredLeases, m.interruptions = min(m.expiredLeases, SuspectFrom), 0
	return e
}

// Pass notes that a cursor passes the message.
func (m *Message) Pass() Effects {
	e := m.move(pass)
	if m.Early() {
		m.marks &^= early
		e.Tasks |= Save
	}
	return e
}

// Skip finishes a message that was never delivered, ahead of the cursors.
func (m *Message) Skip(epoch uint64, now int64) Effects {
	e := m.move(skip)
	m.grant(Lease{epoch, now, order.Never})
	return e
}

// Finish ends a message that is acknowledged, dropped or lost, ahead of the cursors.
func (m *Message) Finish() Effects { return m.end(finish) }

// Remove ends a message that is acknowledged, dropped or lost, or forgets a finished one.
func (m *Message) Remove() Effects { return m.end(remove) }

func (m *Message) end(ev event) Effects {
	e := m.move(ev)
	m.deadline, m.consumer, m.reason, m.redriven = order.Never, 0, proto.ParkUnknown, NotRedriven
	return e
}

// Duplicate turns a copy of a message into that of another stream, which has published no notice of its own.
func (m *Message) Duplicate(position uint16, expiry int64) {
	m.move(duplicate)
	m.marks &^= ready | unannounced
	m.position, m.expiry = position, expiry
	if m.deleteBy != 0 && !m.Retained() {
		m.deleteBy = max(m.deleteBy, expiry)
	}
}

// SetPosition is for an upgrade that changes the size of chunks.
func (m *Message) SetPosition(position uint16) { m.position = position }

// Promise sets DeleteBy, for the upgrade that begins to keep it.
func (m *Message) Promise(deleteBy int64) Effects {
	e := m.move(promise)
	m.deleteBy = deleteBy
	return e
}
