package ledger

import (
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/proto"
)

// Ledger records which offsets a group has received, so that those it never receives can be counted as lost. Nothing else can tell that
// later: an expired message leaves both the log and the unacknowledged set.
//
// Every offset below Low was received or is already counted as lost. Above Low, Credits count the offsets that were delivered out of log
// order or that the group is not meant to receive. A group that reads in log order has no credits.
type Ledger struct {
	Low     uint64
	Credits []Credit // sorted and disjoint
}

// Credit says that N offsets in [From, To) are accounted for: received by the group, or already counted as lost.
type Credit struct{ From, To, N uint64 }

// creditsMax bounds the number of offset ranges in a ledger. Beyond it neighbouring ranges merge, which delays the count of a loss but does
// not change the total.
const creditsMax = 64

func (c Credit) full() bool { return c.N == c.To-c.From }

// MarkOne marks one offset as received by the group or counted as lost.
func (l *Ledger) MarkOne(off uint64) {
	switch {
	case off == l.Low && len(l.Credits) == 0:
		l.Low++
	case off >= l.Low:
		i := sort.Search(len(l.Credits), func(i int) bool { return l.Credits[i].To > off })
		if i < len(l.Credits) && l.Credits[i].From <= off {
			c := &l.Credits[i]
			c.N = min(c.N+1, c.To-c.From)
			return
		}
		l.insert(i, Credit{off, off + 1, 1})
	}
}

// Unmark undoes MarkOne. It reports false if no credit covers the offset.
func (l *Ledger) Unmark(off uint64) bool {
	i := sort.Search(len(l.Credits), func(i int) bool { return l.Credits[i].To > off })
	rest := Credit{From: off + 1, To: off + 1}
	switch {
	case off < l.Low:
		rest.To, l.Low = l.Low, off
	case i == len(l.Credits) || off < l.Credits[i].From:
		return false
	default:
		c := &l.Credits[i]
		if c.full() {
			rest.To, c.To, c.N = c.To, off, off-c.From
		} else {
			c.N--
		}
		if c.N == 0 {
			l.Credits = slices.Delete(l.Credits, i, i+1)
		} else {
			i++
		}
	}
	rest.N = rest.To - rest.From
	if rest.N > 0 {
		l.insert(i, rest)
	}
	return true
}

// Add marks n offsets in [from, to) as received or counted as lost. The range must lie after all existing ranges.
func (l *Ledger) Add(from, to, n uint64) {
	switch c := (Credit{from, to, n}); {
	case n == 0:
	case from == l.Low && c.full():
		l.Low = to
	default:
		l.insert(len(l.Credits), c)
	}
}

func (l *Ledger) insert(i int, c Credit) {
	if i > 0 && l.Credits[i-1].To == c.From && l.Credits[i-1].full() && c.full() {
		l.Credits[i-1].To, l.Credits[i-1].N = c.To, l.Credits[i-1].N+c.N
		return
	}
	l.Credits = slices.Insert(l.Credits, i, c)
	if len(l.Credits) <= creditsMax {
		return
	}
	s, k := l.Credits, 0
	for i := range s[1:] {
		if s[i+1].To-s[i].From < s[k+1].To-s[k].From {
			k = i
		}
	}
	s[k].To, s[k].N = s[k+1].To, s[k].N+s[k+1].N
	l.Credits = slices.Delete(s, k+1, k+2)
}

// Unaccounted counts the offsets below to that are neither received nor counted as lost. If to splits a credit's range, the credit is
// assumed to cover the lower part, so the result is a lower bound.
func (l *Ledger) Unaccounted(to uint64) uint64 {
	n := max(to, l.Low) - l.Low
	for _, c := range l.Credits {
		if c.From >= to {
			break
		}
		n -= min(c.N, to-c.From)
	}
	return n
}

// Close marks all offsets below to as received or counted as lost, and returns how many were not before.
func (l *Ledger) Close(to uint64) uint64 {
	n := l.Unaccounted(to)
	l.Low = max(l.Low, to)
	left := l.Credits[:0]
	for _, c := range l.Credits {
		if c.From < to {
			c.From, c.N = to, c.N-min(c.N, to-c.From)
		}
		if c.N > 0 {
			left = append(left, c)
		}
	}
	l.Credits = left
	return n
}

// Append appends the ledger's encoding, which is part of the group's row.
func (l *Ledger) Append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, l.Low), uint64(len(l.Credits)))
	at := l.Low
	for _, c := range l.Credits {
		for _, v := range [...]uint64{c.From - at, c.To - c.From, c.N} {
			b = binary.AppendUvarint(b, v)
		}
		at = c.To
	}
	return b
}

// Parse decodes what Ledger.Append wrote. An error is left in r.
func Parse(r *proto.Reader) Ledger {
	l := Ledger{Low: r.UpTo(1 << 62)}
	at := l.Low
	for range r.UpTo(creditsMax) {
		from := at + r.UpTo(1<<62-at)
		at = from + r.UpTo(1<<62-from)
		l.Credits = append(l.Credits, Credit{from, at, r.UpTo(at - from)})
	}
	return l
}
