package kv

import (
	"bytes"
	"encoding/binary"
	"math"
)

// A range removal that has no memory to delete its members' rows takes them only out of the tree. Until Sweep has deleted these stale
// rows, the header is extended, and a member's row counts only if the tree confirms it.

// staleRows says where a sorted set may have stale rows.
type staleRows struct {
	// low and high bound their scoreOrder.
	low, high uint64
	// from is the key, after subMember, at which the sweep continues.
	from []byte
}

func (h *header) hasStaleRows() bool { return h.kind == KindZSet && h.extended }

func (z *zset) staleKey() []byte { return append(z.k.prefix(z.o, 1), subStale) }

func (z *zset) loadStale() staleRows {
	row := z.k.get(z.staleKey())
	if row == nil {
		return staleRows{low: math.MaxUint64}
	}
	return staleRows{binary.BigEndian.Uint64(row), binary.BigEndian.Uint64(row[scoreBytes:]), row[2*scoreBytes:]}
}

func (z *zset) saveStale(s staleRows) {
	z.k.set(z.staleKey(), append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, s.low), s.high), s.from...))
}

// unindexLater leaves the rows of the members with from <= rank < to for Sweep, which starts over.
func (z *zset) unindexLater(from, to int) {
	s := z.loadStale()
	z.saveStale(staleRows{low: min(s.low, binary.BigEndian.Uint64(z.at(from).key)), high: max(s.high, binary.BigEndian.Uint64(z.at(to-1).key))})
	z.o.extended, z.o.firstDeadline = true, max(z.k.Now, freeNow+1)
}

// current reports whether the row that has m is not stale.
func (z *zset) current(m scored) bool {
	if !z.o.hasStaleRows() || z.o.inserted[string(m.member)] {
		return true
	}
	_, _, found := z.seek(z.key(m))
	return found
}

// noteInserted tells current of a member that is not in the tree until save.
func (z *zset) noteInserted(member []byte) {
	if !z.o.hasStaleRows() {
		return
	}
	if z.o.inserted == nil {
		z.o.inserted = map[string]bool{}
	}
	z.o.inserted[string(member)] = true
}

// sweepStale examines members' rows for up to limit steps, and deletes the stale ones. It returns limit unless it has finished.
func (z *zset) sweepStale(limit int) (steps int) {
	k, s, done := z.k, z.loadStale(), true
	prefix := append(k.prefix(z.o, 1), subMember)
	var suspects []scored
	check(k.Rows.Scan(append(prefix, s.from...), PrefixEnd(prefix), func(key, value []byte) bool {
		done = steps < limit
		if !done {
			s.from = bytes.Clone(key[len(prefix):])
		} else if order := binary.BigEndian.Uint64(value); order >= s.low && order <= s.high {
			suspects = append(suspects, parseMemberRow(key[len(prefix):], value))
		}
		steps += 1 + len(value)/nodeBytes
		return done
	}))
	for _, m := range suspects {
		if !z.current(m) {
			z.unindex(m.member)
		}
	}
	if !done {
		z.saveStale(s)
		return limit
	}
	k.delete(z.staleKey())
	if k.OnExpired != nil {
		k.OnExpired() // the change is no client's
	}
	version := k.Version
	z.o.extension, k.Version = extension{}, z.o.version // WATCH must see no change
	z.save()
	k.Version = version
	return min(steps, limit)
}
