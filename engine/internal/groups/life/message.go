package life

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// A Message is what a group knows of one message that it has not finished with. A group can have millions, so its
// size matters.
type Message struct {
	deliveredAt, deadline, expiry, deleteBy int64
	streamID                                proto.StreamID
	epoch, dep                              uint64
	count, exempt, consumer                 uint32
	position, handoffs, claims              uint16
	expiredLeases, interruptions            uint8
	state                                   State
	marks                                   marks
	reason                                  proto.ParkReason
	redriven                                Redriven
}

// New returns a message in the state None. The arguments are those of the methods with the same names.
func New(position uint16, dep uint64, streamID proto.StreamID, expiry, deleteBy int64) Message {
	return Message{position: position, dep: dep, streamID: streamID, expiry: expiry, deleteBy: deleteBy}
}

// marks say which of the group's lists and cursors have yet to deal with a message. None decides a transition.
type marks uint8

const (
	early marks = 1 << iota
	ready
	unannounced
	retained
	offered
)

// marksOf returns the marks that a message can have in a state.
func marksOf(s State) (can marks) {
	if s != None {
		can |= retained
	}
	if (held | lapsed | cancelled).has(s) {
		can |= early
	}
	if (held | lapsed).has(s) {
		can |= offered
	}
	if waiting.has(s) {
		can |= ready
	}
	if dead.has(s) {
		can |= unannounced
	}
	return can
}

// unmark clears marks, and returns the tasks that follow.
func (m *Message) unmark(which marks) (tasks Tasks) {
	if m.marks&which&unannounced != 0 {
		tasks |= RemoveNotice
	}
	if m.marks&which&retained != 0 {
		tasks |= Unretain
	}
	m.marks &^= which
	return tasks
}

// Early reports whether a Valkey consumer has taken the message after it was received ahead of the cursor, which must
// therefore not deliver it again.
func (m *Message) Early() bool { return m.marks&early != 0 }

// Ready reports whether the message is among the retries that a receive can take. It is local to a node.
func (m *Message) Ready() bool { return m.marks&ready != 0 }

// Unannounced reports whether the message is a dead letter that waits for its notice.
func (m *Message) Unannounced() bool { return m.marks&unannounced != 0 }

// Retained reports whether the message is or was a dead letter, and expires later than its own retention allows.
func (m *Message) Retained() bool { return m.marks&retained != 0 }

// Offered reports whether the message's lease counts for nothing, because its worker has yet to say that it starts.
func (m *Message) Offered() bool { return m.marks&offered != 0 }

// Redriven says whether and how a pending message came back from being a dead letter.
type Redriven uint8

const (
	NotRedriven Redriven = iota
	// Resumed messages keep their backoff.
	Resumed
	// Restarted messages count their attempts from the redrive.
	Restarted
)

// Redriven is NotRedriven unless the message is pending.
func (m *Message) Redriven() Redriven { return m.redriven }

// Kind is a class of states, by which a group counts its messages.
type Kind uint8

const (
	KindLeased  Kind = iota // a running lease
	KindWaiting             // released or lapsed
	KindDeadLetter
	KindFinished
	KindNone

	// Kinds is the number of kinds.
	Kinds
)

var kinds = func() (kinds [1 << 8]Kind) {
	sets := [Kinds]stateSet{held | 1<<Cancelled, waiting, dead, finished, none}
	for s := range stateCount {
		for kind, set := range sets {
			if set.has(s) {
				kinds[s] = Kind(kind)
			}
		}
	}
	return kinds
}()

// Kind returns the class of a state.
func (s State) Kind() Kind { return kinds[s] }

// Pending reports whether messages of this kind are in Valkey's pending list.
func (k Kind) Pending() bool { return k <= KindWaiting }

// LossOnExpiry returns the reason under which a message of this kind is counted when it expires.
func (k Kind) LossOnExpiry() proto.LossReason {
	switch k {
	case KindDeadLetter:
		return proto.LostDeadLetterExpired
	case KindFinished:
		return proto.NotLost
	default:
		return proto.LostExpired
	}
}

// State returns the state as of the last event.
func (m *Message) State() State { return m.state }

// Kind returns the class of the state.
func (m *Message) Kind() Kind { return m.state.Kind() }

// KindAt is Kind for a reader that cannot let a lease lapse.
func (m *Message) KindAt(now int64) Kind {
	if m.Running() && m.deadline <= now {
		return KindWaiting
	}
	return m.Kind()
}

// Exists reports whether the state is not None.
func (m *Message) Exists() bool { return m.state != None }

// Pending reports whether the message has a lease or is released. Any other has no timer but its expiry.
func (m *Message) Pending() bool { return (open | cancelled).has(m.state) }

// HasLease reports whether the last delivery has had no result. Its lease may have lapsed.
func (m *Message) HasLease() bool { return (held | lapsed | cancelled).has(m.state) }

// Running reports whether the message has a lease that has not lapsed.
func (m *Message) Running() bool { return (held | 1<<Cancelled).has(m.state) }

// Routed reports whether a receive by ID may take the lease over before its deadline.
func (m *Message) Routed() bool { return m.state == Routed || m.state == LapsedRouted }

// Cancelled reports whether the message is cancelled, and stays only for its lease.
func (m *Message) Cancelled() bool { return cancelled.has(m.state) }

// Released reports whether the message waits without a lease.
func (m *Message) Released() bool { return released.has(m.state) }

// Requeued reports whether the message has not been delivered since a redrive or a request to retry it.
func (m *Message) Requeued() bool { return m.state == Requeued || m.state == RequeuedCoalesced }

// Returned reports whether the message waits after Return.
func (m *Message) Returned() bool { return m.Released() && m.count == 0 && m.deadline == 0 }

// Coalesced reports whether the message waits to be acknowledged with another of its concurrency key.
func (m *Message) Coalesced() bool { return coalesced.has(m.state) }

// AwaitsRetry reports whether the message was released, and is to be delivered again by itself.
func (m *Message) AwaitsRetry() bool { return single.has(m.state) && m.deadline != order.Never }

// DeadLetter reports whether the message is a dead letter, settled or not.
func (m *Message) DeadLetter() bool { return dead.has(m.state) }

// NeverDelivered reports whether the message is a dead letter that expired before its first delivery.
func (m *Message) NeverDelivered() bool { return m.reason == proto.ParkExpired && m.count == 0 }

// Reason returns why the message is a dead letter, or ParkUnknown.
func (m *Message) Reason() proto.ParkReason { return m.reason }

// ErrorIsCurrent reports whether an error text that was recorded for the message describes its last delivery. Only a
// release records one, so a dead letter whose last delivery ended in another way has that of an earlier one.
func (m *Message) ErrorIsCurrent() bool {
	return m.reason != proto.ParkLeaseExpired && m.reason != proto.ParkMaxDeliveries
}

// Position returns the message's offset within its chunk.
func (m *Message) Position() uint16 { return m.position }

// StreamID returns the message's stream ID.
func (m *Message) StreamID() proto.StreamID { return m.streamID }

// Dep returns the hash of the message's deployment, or 0.
func (m *Message) Dep() uint64 { return m.dep }

// DeliveredAt returns the time of the last delivery.
func (m *Message) DeliveredAt() int64 { return m.deliveredAt }

// Deadline returns when the lease ends, the retry is due, or the message became a dead letter.
func (m *Message) Deadline() int64 { return m.deadline }

// Expiry returns when the message expires.
func (m *Message) Expiry() int64 { return m.expiry }

// DeleteBy returns the time beyond which only an explicit setting keeps the message as a dead letter, or 0 for none.
func (m *Message) DeleteBy() int64 { return m.deleteBy }

// Epoch returns the group-wide number of the latest lease, which its receipt carries.
func (m *Message) Epoch() uint64 { return m.epoch }

// Consumer returns the number of the Valkey consumer that owns the message, or 0.
func (m *Message) Consumer() uint32 { return m.consumer }

// Claims counts this message and those coalesced into it. It is 0 unless the last delivery took a concurrency key.
func (m *Message) Claims() uint16 { return m.claims }

// Count returns the number of deliveries.
func (m *Message) Count() uint32 { return m.count }

// NextCount returns Count after one more delivery. It saturates, because XNACK FATAL and RETRYCOUNT set the maximum.
func (m *Message) NextCount() uint32 { return min(m.count, math.MaxUint32-1) + 1 }

// Used counts the deliveries that count against the limit: all but a hold, handoffs, offers, and those before a redrive.
func (m *Message) Used() uint32 { return m.count - m.exempt }

// Handoffs counts the deliveries that were given back without failing.
func (m *Message) Handoffs() uint16 { return m.handoffs }

// SuspectFrom is the number of expired leases from which a message may be what kills its workers.
const SuspectFrom = 2

// ExpiredLeases counts the leases that have run out since the message's handler last returned.
func (m *Message) ExpiredLeases() int { return int(m.expiredLeases) }

// Interruptions counts the deliveries since the last redrive that a worker's stop has ended, and that were handed off.
func (m *Message) Interruptions() int { return int(m.interruptions) }

// Attempts counts the deliveries except handoffs, and those before a restart.
func (m *Message) Attempts() uint32 {
	if m.redriven == Restarted {
		return m.count - min(m.count, m.exempt)
	}
	return m.count - min(m.count, uint32(m.handoffs))
}

// EndsBy reports whether the message's lease has run out or the message has expired by now.
func (m *Message) EndsBy(now int64) bool { return m.expiry <= now || m.deadline <= now && m.HasLease() }

// Due returns when a pending message becomes deliverable again.
func (m *Message) Due() int64 {
	if m.HasLease() {
		return m.afterBackoff(m.deadline)
	}
	return m.deadline
}

// From attempt number BackoffFrom, a retry waits at least 2^(attempts-32) seconds, up to backoffMax.
const (
	BackoffFrom = 33
	backoffMax  = 900 * time.Second
)

// afterBackoff returns the earliest time of a retry that is asked for at a given time.
func (m *Message) afterBackoff(at int64) int64 {
	var backoff int64
	if attempts := m.Attempts(); attempts >= BackoffFrom {
		backoff = min(1000<<min(attempts-(BackoffFrom-1), 10), backoffMax.Milliseconds())
	}
	return max(at, m.deliveredAt+backoff)
}

// HeldByHTTP reports whether the message has a lease of the queue protocol at a time.
func (m *Message) HeldByHTTP(now int64) bool {
	return m.consumer == 0 && m.HasLease() && m.deadline > now
}

// Unowned reports whether a pending message has no owner: it was released, or its HTTP lease has run out.
func (m *Message) Unowned(now int64) bool { return m.consumer == 0 && !m.HeldByHTTP(now) }

// IdleAt returns the time since the last delivery. It is 0 in a script that started before the delivery.
func (m *Message) IdleAt(now int64) int64 { return max(now-m.deliveredAt, 0) }

// Nacked reports whether the message was released and waits for no retry delay. It counts as idle since the Unix epoch.
func (m *Message) Nacked(now int64) bool {
	return m.Released() && (m.deadline <= now || m.deadline == order.Never)
}

// IdleRank orders pending messages by their last delivery. With nacked, the message comes before all delivered ones,
// in the order of release.
func (m *Message) IdleRank(nacked bool) int64 {
	if nacked {
		return math.MinInt64 + int64(m.epoch)
	}
	return m.deliveredAt
}

// SkippedByRead reports whether XREADGROUP ">" skips the message when its cursor reaches it.
func (m *Message) SkippedByRead(now int64) bool {
	return !m.Pending() || m.HeldByHTTP(now) || m.Early()
}
