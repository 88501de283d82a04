package group

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/internal/proto"
)

// Lease is one entry of a group's unacknowledged set: a message that was delivered to the group and is not yet acknowledged.
type Lease struct {
	// Granted is the time of the last delivery. Deadline is when the lease ends or, for a released message, when it becomes deliverable.
	// Expiry is when the message expires. All are in cluster time.
	Granted, Deadline, Expiry int64
	Stream                    proto.StreamID
	// Epoch is the group-wide sequence number of this message's latest lease.
	Epoch    uint64
	Count    uint32
	Consumer uint32 // 0 is reserved for the HTTP protocol
	Dep      uint64 // the message's deployment
	Base     uint32 // deliveries that do not count against MaxDeliveries: a hold, handoffs, and those before the last redrive
	low      uint16 // offset within the chunk
	Handoffs uint16 // deliveries given back without counting as failed (Group.HandOff)
	// Claims is 0 unless the last delivery took a concurrency key. It then counts this message and those coalesced into it.
	Claims uint16
	Kept   bool // the message is or was a dead letter, and Expiry is later than its own retention allows
	State  leaseState
	Flags  uint8 // flagLapsed and flagReady, set by Group.Fold; local to the node, so not stored or hashed
	// Routed is set if a receive by ID may take over this lease as the same delivery (see proto.Route).
	Routed bool
	Why    proto.ParkReason // the dead-letter reason, if State is Parked
	// Coalesced marks a released message that will be acknowledged together with the next acknowledged message that has the same
	// concurrency key.
	Coalesced bool
}

type leaseState uint8

const (
	slotFree leaseState = 0
	// Leased: held by a consumer until Deadline.
	Leased leaseState = 1
	// Released: returned by the consumer, and deliverable again from Deadline.
	Released leaseState = 2
	// SettledAhead: received by ID and acknowledged before the group's cursor reached it. It stays in the set until the cursor passes,
	// so that it is not delivered again.
	SettledAhead leaseState = 3
	// Parked: dead-lettered at the time in Deadline. It stays until it is redriven, is dropped or expires, which may be later than the
	// message's own expiry.
	Parked leaseState = 4
)

// Idle reports whether the message is acknowledged or a dead letter, so that it has no lease or retry timer, only an expiry.
func (l *Lease) Idle() bool { return l.State >= SettledAhead }

// Running reports whether the entry counts as a live lease: it is leased, and Group.Fold has not yet marked the lease as expired.
func (l *Lease) Running() bool { return l.State == Leased && l.Flags&flagLapsed == 0 }

const (
	flagLapsed = 1 << iota // the lease has expired and no longer counts as in flight
	flagReady              // the message is in the heap of retries that are due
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

// Attempts counts a message's deliveries, except those that were given back without counting as failed (handoffs).
func (l *Lease) Attempts() uint32 { return l.Count - min(l.Count, uint32(l.Handoffs)) }

// Due is when the message becomes deliverable again.
func (l *Lease) Due() int64 {
	if l.State == Leased {
		return max(l.Deadline, l.Granted+backoff(l.Attempts()))
	}
	return l.Deadline
}

// NextCount returns the delivery count after one more delivery. It saturates, because XNACK FATAL
// and RETRYCOUNT can set the maximum.
func (l *Lease) NextCount() uint32 { return min(l.Count, math.MaxUint32-1) + 1 }
