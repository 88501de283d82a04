package ledger

import (
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/proto"
)

// Losses records which stored messages a group has lost, as sorted, disjoint ranges of offsets. Only
// queries may read it: what it forgets at its limit depends on when a replica folds.
type Losses []Loss

// A Loss is the offsets [From, To), lost for one reason.
type Loss struct {
	From, To uint64
	Why      proto.LossReason
}

// Uncertain is the reason of a range that may also have acknowledged messages.
const Uncertain proto.LossReason = 255

// lossesMax bounds the ranges. Beyond it the lowest ones merge into one that is Uncertain.
const lossesMax = 16384

// search returns the index of the first range that ends above off.
func (l Losses) search(off uint64) int {
	if len(l) == 0 || l[len(l)-1].To <= off {
		return len(l)
	}
	return sort.Search(len(l), func(i int) bool { return l[i].To > off })
}

// Reason returns why the message at off was lost, proto.NotLost or Uncertain.
func (l Losses) Reason(off uint64) proto.LossReason {
	if i := l.search(off); i < len(l) && l[i].From <= off {
		return l[i].Why
	}
	return proto.NotLost
}

// Record sets the reason of the offsets [from, to), which may be proto.NotLost.
func (l *Losses) Record(from, to uint64, why proto.LossReason) {
	if from >= to {
		return
	}
	// Replace the ranges that overlap or touch the new one.
	s := *l
	i := s.search(max(from, 1) - 1)
	j := i
	for j < len(s) && s[j].From <= to {
		j++
	}
	parts := [3]Loss{1: {from, to, why}}
	if i < j {
		parts[0], parts[2] = Loss{s[i].From, from, s[i].Why}, Loss{to, s[j-1].To, s[j-1].Why}
	}
	merged := make([]Loss, 0, len(parts))
	for _, p := range parts {
		switch last := len(merged) - 1; {
		case p.From >= p.To || p.Why == proto.NotLost:
		case last >= 0 && merged[last].To == p.From && merged[last].Why == p.Why:
			merged[last].To = p.To
		default:
			merged = append(merged, p)
		}
	}
	for s = slices.Replace(s, i, j, merged...); len(s) > lossesMax; s = s[1:] {
		s[1].From, s[1].Why = s[0].From, Uncertain
	}
	*l = s
}

// RecordUnreceived records the offsets below to that a ledger does not account for.
func (l *Losses) RecordUnreceived(received *Ledger, to uint64, why proto.LossReason) {
	at := received.Low
	for _, c := range received.Credits {
		l.Record(at, min(c.From, to), why)
		if !c.full() {
			l.Record(c.From, min(c.To, to), Uncertain)
		}
		at = c.To
	}
	l.Record(at, to, why)
}

// Forget removes the record of a message that is delivered again.
func (l *Losses) Forget(off uint64) {
	if l.Reason(off) != proto.NotLost {
		l.Record(off, off+1, proto.NotLost)
	}
}

// DropBelow removes the ranges that lie wholly below off.
func (l *Losses) DropBelow(off uint64) {
	*l = (*l)[l.search(off):]
	if len(*l) == 0 {
		*l = nil
	}
}

// Append appends the encoding of l, which is part of the group's row.
func (l Losses) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(l)))
	var at uint64
	for _, r := range l {
		b = append(binary.AppendUvarint(binary.AppendUvarint(b, r.From-at), r.To-r.From), byte(r.Why))
		at = r.To
	}
	return b
}

// ParseLosses decodes what Losses.Append wrote. An error is left in r.
func ParseLosses(r *proto.Reader) (l Losses) {
	var at uint64
	for range r.Count(3) {
		from := at + r.UpTo(1<<62-at)
		at = from + r.UpTo(1<<62-from)
		l = append(l, Loss{from, at, proto.LossReason(r.Byte())})
	}
	return l
}
