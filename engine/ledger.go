package engine

import (
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/proto"
)

// ledger records which offsets a group has received, so that those it never receives can be counted as lost. Neither the log nor the
// unsettled set can tell that later: block headers and entries are deleted when their messages expire.
//
// Every offset below low is accounted for. Above it, credits count the offsets that were delivered out of log order or that the group is
// not meant to receive. A group that reads in log order has no credits.
type ledger struct {
	low     uint64
	credits []credit // sorted and disjoint
}

// credit says that n offsets in [from, to) are accounted for.
type credit struct{ from, to, n uint64 }

// creditsMax bounds a ledger. Beyond it neighbouring credits merge, which delays the count of a loss but does not change the total.
const creditsMax = 64

func (c credit) full() bool { return c.n == c.to-c.from }

// take marks one offset as accounted for.
func (l *ledger) take(off uint64) {
	switch {
	case off == l.low && len(l.credits) == 0:
		l.low++
	case off >= l.low:
		i := sort.Search(len(l.credits), func(i int) bool { return l.credits[i].to > off })
		if i < len(l.credits) && l.credits[i].from <= off {
			c := &l.credits[i]
			c.n = min(c.n+1, c.to-c.from)
			return
		}
		l.insert(i, credit{off, off + 1, 1})
	}
}

// add marks n offsets in [from, to) as accounted for. The range must lie after all existing credits.
func (l *ledger) add(from, to, n uint64) {
	switch c := (credit{from, to, n}); {
	case n == 0:
	case from == l.low && c.full():
		l.low = to
	default:
		l.insert(len(l.credits), c)
	}
}

func (l *ledger) insert(i int, c credit) {
	if i > 0 && l.credits[i-1].to == c.from && l.credits[i-1].full() && c.full() {
		l.credits[i-1].to, l.credits[i-1].n = c.to, l.credits[i-1].n+c.n
		return
	}
	if l.credits = slices.Insert(l.credits, i, c); len(l.credits) <= creditsMax {
		return
	}
	s, k := l.credits, 0
	for i := range s[1:] {
		if s[i+1].to-s[i].from < s[k+1].to-s[k].from {
			k = i
		}
	}
	s[k].to, s[k].n = s[k+1].to, s[k].n+s[k+1].n
	l.credits = slices.Delete(s, k+1, k+2)
}

// owed counts the offsets below to that are not accounted for. If to splits a credit's range, the credit is assumed to cover the lower
// part, so the result is a lower bound.
func (l *ledger) owed(to uint64) uint64 {
	n := max(to, l.low) - l.low
	for _, c := range l.credits {
		if c.from >= to {
			break
		}
		n -= min(c.n, to-c.from)
	}
	return n
}

// close marks all offsets below to as accounted for, and returns how many were not before.
func (l *ledger) close(to uint64) uint64 {
	n := l.owed(to)
	l.low = max(l.low, to)
	left := l.credits[:0]
	for _, c := range l.credits {
		if c.from < to {
			c.from, c.n = to, c.n-min(c.n, to-c.from)
		}
		if c.n > 0 {
			left = append(left, c)
		}
	}
	l.credits = left
	return n
}

func (l *ledger) append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, l.low), uint64(len(l.credits)))
	at := l.low
	for _, c := range l.credits {
		for _, v := range [...]uint64{c.from - at, c.to - c.from, c.n} {
			b = binary.AppendUvarint(b, v)
		}
		at = c.to
	}
	return b
}

func parseLedger(r *proto.Reader) ledger {
	l := ledger{low: r.UpTo(1 << 62)}
	at := l.low
	for range r.UpTo(creditsMax) {
		from := at + r.UpTo(1<<62-at)
		at = from + r.UpTo(1<<62-from)
		l.credits = append(l.credits, credit{from, at, r.UpTo(at - from)})
	}
	return l
}
