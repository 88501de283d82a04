package proto

import "iter"

// LossReason says why a message left a group without an acknowledgement.
type LossReason uint8

// The reasons for losing a message. Numbers are append-only.
const (
	// LostExpired: the message's retention ended.
	LostExpired LossReason = iota
	// LostMaxDeliveries: its last delivery failed in a group that keeps no dead letters.
	LostMaxDeliveries
	// LostDeadLetterExpired: it was a dead letter that nobody redrove.
	LostDeadLetterExpired
	// LostRemoved: XTRIM, XADD with a limit or XDEL removed it.
	LostRemoved
	// LostPurged: the topic was purged.
	LostPurged
	// LostSkipped: a seek or XGROUP SETID skipped the message, or XGROUP DELCONSUMER deleted its pending entry.
	LostSkipped
	// LostDropped: it was a dead letter that was dropped.
	LostDropped
	// LostDamaged: its payload was damaged on every node.
	LostDamaged
	// LostPossiblyExpired: it expired in a cell that did not have the group yet. No order holds between
	// cells, so it may have expired before the group was created. It needs feature level 5.
	LostPossiblyExpired
	// Cancelled: a Job command cancelled it. That is no loss, so Lost.All and Lost.Total leave it out. It needs feature level 10.
	Cancelled

	lossReasons = iota
	// NotLost is the reason given when a message leaves a group's unacknowledged set without being lost, for example because it will be
	// delivered again.
	NotLost LossReason = lossReasons
)

var lossNames = [lossReasons]string{"expired", "max_deliveries", "dead_letter_expired", "removed", "purged", "skipped", "dropped", "damaged",
	"possibly_expired", "cancelled"}

// String returns the reason's stable name.
func (r LossReason) String() string {
	if r >= lossReasons {
		return "unknown"
	}
	return lossNames[r]
}

// Requested reports whether an operator's command caused the loss of the message.
func (r LossReason) Requested() bool {
	return r == LostPurged || r == LostSkipped || r == LostDropped || r == Cancelled
}

// Lost counts the messages that left a group without an acknowledgement, from feature level 4 on.
type Lost struct{ n [lossReasons]uint64 }

// layout has the number of loss reasons, then a count for each. An older release knows fewer reasons.
func (l *Lost) layout(f coder) coder {
	reasons := len(l.n)
	for reasons > int(LostPossiblyExpired) && l.n[reasons-1] == 0 { // the forms of earlier feature levels
		reasons--
	}
	f = f.int(lossReasons, &reasons)
	for why := range reasons {
		f = f.uvarint(&l.n[why])
	}
	return f
}

// LossCounts returns the counters of l, indexed by LossReason.
func LossCounts(l *Lost) *[lossReasons]uint64 { return &l.n }

// All yields every reason with its count.
func (l Lost) All() iter.Seq2[LossReason, uint64] {
	return func(yield func(LossReason, uint64) bool) {
		for why, n := range l.n {
			if LossReason(why) != Cancelled && !yield(LossReason(why), n) {
				return
			}
		}
	}
}

// Plus returns the sum of two counts, by reason.
func (l Lost) Plus(other Lost) Lost {
	for why, n := range other.n {
		l.n[why] += n
	}
	return l
}

// Total returns the number of lost messages, summed over all reasons.
func (l Lost) Total() (total uint64) {
	for _, n := range l.All() {
		total += n
	}
	return total
}

// Cancelled returns the number of cancelled messages.
func (l Lost) Cancelled() uint64 { return l.n[Cancelled] }

// AppendLost appends the encoding of a group's counters of lost messages.
func AppendLost(b []byte, l *Lost) []byte { return l.layout(coder{b: b}).b }

// Lost decodes a group's counters of lost messages, as written by AppendLost.
func (r *Reader) Lost() (l Lost) {
	*r = l.layout(decoder(*r)).reader()
	return l
}
