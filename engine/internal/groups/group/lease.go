package group

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

// Lease is one entry of a group's unacknowledged set: a message that was delivered to the group and is not yet acknowledged.
type Lease struct {
	// deliveredAt is the time of the last delivery. deadline is when the lease ends or, for a released message, when it becomes deliverable.
	// expiry is when the message expires. All are in cluster time.
	deliveredAt, deadline, expiry int64
	// deleteBy is the time beyond which only an explicit setting keeps the message as a dead letter, or 0 for none. It is set from
	// feature level 10: see Group.promise.
	deleteBy int64
	streamID proto.StreamID
	// epoch is the group-wide sequence number of this message's latest lease.
	epoch    uint64
	count    uint32
	consumer uint32 // 0 is reserved for the HTTP protocol
	dep      uint64 // the message's deployment
	exempt   uint32 // deliveries that do not count against MaxDeliveries: a hold, handoffs, and those before the last redrive
	low      uint16 // offset within the chunk
	handoffs uint16 // deliveries given back without counting as failed (Group.HandOff), and from expiredShift on the expired leases
	// claims is 0 unless the last delivery took a concurrency key. It then counts this message and those coalesced into it.
	claims   uint16
	retained bool // the message is or was a dead letter, and expiry is later than its own retention allows
	state    State
	flags    uint8 // of the current delivery
	// routed is set if a receive by ID may take over this lease as the same delivery (see proto.Route).
	routed bool
	reason proto.ParkReason // the dead-letter reason, if state is DeadLetter; see also wasRedriven
	// coalesced marks a released message that will be acknowledged together with the next acknowledged message that has the same
	// concurrency key.
	coalesced bool
}

// From feature level 10 on, the top bits of Lease.handoffs, which limits.HandoffsMax leaves free, count a message's expired leases
// since its handler last returned, up to expiredMax.
const (
	expiredShift = 14
	expiredMax   = 2
)

func (l *Lease) expiredLeases() uint16 { return l.handoffs >> expiredShift }

// countExpiredLease must precede the step that takes an entry out of a lease that has expired.
func (g *Group) countExpiredLease(l *Lease) {
	if l.state == Leased && l.expiredLeases() < expiredMax && *g.level >= feature.Level10 {
		l.handoffs += 1 << expiredShift
	}
}

// forgetExpiredLeases is for a delivery whose handler has returned, and so did not kill its worker. A handoff shows
// nothing of the kind, because no handler has run.
func (l *Lease) forgetExpiredLeases() { l.handoffs = l.Handoffs() }

// A pending entry that was redriven has one of these reasons: wasRedriven from feature level 6, and from level 10
// wasRestarted, which also starts its backoff again.
const (
	wasRedriven  proto.ParkReason = math.MaxUint8
	wasRestarted proto.ParkReason = math.MaxUint8 - 1
)

func (l *Lease) redriven() bool { return l.reason >= wasRestarted }

// State is the state of a Lease.
type State uint8

const (
	slotFree State = 0
	// Leased: held by a consumer until deadline.
	Leased State = 1
	// Released: returned by the consumer, and deliverable again from deadline.
	Released State = 2
	// AckedAhead: received by ID and acknowledged before the group's cursor reached it. It stays in the set until the cursor passes,
	// so that it is not delivered again.
	AckedAhead State = 3
	// DeadLetter: dead-lettered at the time in deadline. It stays until it is redriven, is dropped or expires, which may be later than the
	// message's own expiry.
	DeadLetter State = 4
)

// Idle reports whether the message is acknowledged or a dead letter, so that it has no lease or retry timer, only an expiry.
func (l *Lease) Idle() bool { return l.state >= AckedAhead }

// unsent reports whether the message is a dead letter that was never delivered.
func (l *Lease) unsent() bool {
	return l.state == DeadLetter && l.reason == proto.ParkExpired && l.count == 0
}

// Running reports whether the entry counts as a live lease: it is leased, and Group.Fold has not yet marked the lease as expired.
func (l *Lease) Running() bool { return l.state == Leased && l.flags&flagLapsed == 0 }

// Group.Fold sets the first two flags. They are local to the node, so not stored or hashed.
const (
	flagLapsed = 1 << iota // the lease has expired and no longer counts as in flight
	flagReady              // the message is in the heap of retries that are due
	// flagEarly marks a message that was received ahead of the cursor and is now a Valkey consumer's.
	// The cursor does not deliver it again. It is set from feature level 6 on.
	flagEarly
	// flagUnsettled marks a dead letter whose retention ended during a delivery that has no result yet.
	// It is set from feature level 8 on.
	flagUnsettled
	// flagUnannounced marks a dead letter that waits for its notice. It is set from feature level 9 on.
	flagUnannounced
	// flagCancelled marks the lease of a cancelled message, and flagRequeued a released message that is ready
	// again on request. Both are set from feature level 10 on: see job.go.
	flagCancelled
	flagRequeued
)

// Forced backoff: from delivery number BackoffFrom, a retry waits at least 2^(count-32) seconds, up to backoffMax.
const (
	BackoffFrom = 33
	backoffMax  = 900 * time.Second
)

func backoff(count uint32) int64 {
	if count < BackoffFrom {
		return 0
	}
	if n := count - (BackoffFrom - 1); n < 10 {
		return int64(1000) << n
	}
	return int64(backoffMax / time.Millisecond)
}

// Attempts counts a message's deliveries, except those that were given back without counting as failed (handoffs), and those
// before a restart.
func (l *Lease) Attempts() uint32 {
	if l.reason == wasRestarted {
		return l.count - min(l.count, l.exempt)
	}
	return l.count - min(l.count, uint32(l.Handoffs()))
}

// Due is when the message becomes deliverable again.
func (l *Lease) Due() int64 {
	if l.state == Leased {
		return max(l.deadline, l.deliveredAt+backoff(l.Attempts()))
	}
	return l.deadline
}

// NextCount returns the delivery count after one more delivery. It saturates, because XNACK FATAL
// and RETRYCOUNT can set the maximum.
func (l *Lease) NextCount() uint32 { return min(l.count, math.MaxUint32-1) + 1 }
