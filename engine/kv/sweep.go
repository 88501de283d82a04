package kv

import (
	"bytes"
	"encoding/binary"
	"math"
)

// The expiry index lists what Sweep has to do, by time: a row for each key that expires or has a field that does, at the earlier of
// the two, and at the time freeNow a row for each deleted list whose blobs are still stored. The counter rowExpiring counts the rows
// of keys that expire, and rowPending the others.

// freeNow is below every expiry.
const freeNow = 0

// A Sweeper remembers where the expiry index of each database begins, so that Sweep neither reads the index while nothing is due
// nor passes the same deleted rows twice. It is a cache: what Sweep deletes does not depend on it. The zero Sweeper knows nothing.
type Sweeper struct {
	dbs [Databases]sweepFloor
}

// sweepFloor is a position that no row of an expiry index is below.
type sweepFloor struct {
	at   int64
	name []byte
	// misses counts the consecutive sweeps that found nothing. Each looks twice as far ahead as the last.
	misses uint8
}

// A sweep looks 1 s to about 1 h ahead for the next expiry.
const (
	lookAhead = 1000
	missesMax = 12
)

// Next returns a key time before which Sweep has nothing to do, or math.MaxInt64.
func (s *Sweeper) Next() int64 {
	at := int64(math.MaxInt64)
	for db := range s.dbs {
		at = min(at, s.dbs[db].at)
	}
	return at
}

func (k *Keyspace) expiryRow(space []byte, at int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64(k.rowIn(space, rowExpiry, 8+len(name)), uint64(at)), name...)
}

// sweepAt returns the time of a key's row in the expiry index, or 0 if it has none.
func (h *header) sweepAt() int64 {
	if h.firstDeadline != 0 && (h.expiry.At == 0 || h.firstDeadline < h.expiry.At) {
		return h.firstDeadline
	}
	return h.expiry.At
}

// reindex updates the expiry index for an object whose header was old.
func (k *Keyspace) reindex(o *object, old *header) {
	before, after := old.sweepAt(), o.sweepAt()
	if d := btoi(after != 0 && o.expiry.At == 0) - btoi(before != 0 && old.expiry.At == 0); d != 0 {
		k.addTo(k.rowIn(o.space, rowPending, 0), d)
	}
	if before != after && before != 0 {
		k.delete(k.expiryRow(o.space, before, o.name))
	}
	if before != after && after != 0 {
		k.set(k.expiryRow(o.space, after, o.name), []byte{0})
		k.Sweeper.lower(o.db, after)
	}
}

// lower makes Sweep look at a database's index from a time on. s may be nil.
func (s *Sweeper) lower(db int, at int64) {
	if s != nil && at <= s.dbs[db].at {
		s.dbs[db] = sweepFloor{at: at}
	}
}

// freeLater leaves the rows and the blobs of a deleted list to Sweep.
func (k *Keyspace) freeLater(o *object, id uint64) {
	k.set(k.expiryRow(o.space, freeNow, binary.BigEndian.AppendUint64(nil, id)), []byte{0})
	k.addTo(k.rowIn(o.space, rowPending, 0), 1)
	k.Sweeper.lower(o.db, freeNow)
}

// indexed is a row of the expiry index.
type indexed struct {
	at   int64
	name []byte
}

// Sweep deletes up to limit expired keys, expired fields and blobs of deleted lists, by database and then by time. It returns the
// number of keys. It needs a Sweeper.
func (k *Keyspace) Sweep(limit int) (deleted int, err error) {
	err = k.do(func() {
		k.changed = true // limit bounds the work
		for db := 0; db < Databases && limit > 0; db++ {
			if k.Sweeper.dbs[db].at > k.Now {
				continue
			}
			for _, row := range k.takeDue(db, limit) {
				if limit > 0 {
					steps, expired := k.sweepRow(db, row, limit)
					limit, deleted = limit-max(steps, 1), deleted+btoi(expired)
					if steps == 0 || limit > 0 {
						continue
					}
				}
				k.Sweeper.lower(db, row.at) // the row may still be there
				break
			}
		}
	})
	return deleted, err
}

// sweepRow deletes a key that has expired, or else up to limit fields, blobs or stale rows, whose number it returns.
func (k *Keyspace) sweepRow(db int, row indexed, limit int) (steps int, expired bool) {
	if row.at == freeNow {
		space := k.spaceOf(db)
		steps = k.freeList(space, binary.BigEndian.Uint64(row.name), limit)
		if steps < limit {
			k.delete(k.expiryRow(space, freeNow, row.name))
			k.addTo(k.rowIn(space, rowPending, 0), -1)
		}
		return steps, false
	}
	o := k.openIn(db, row.name)
	if o.kind == KindNone {
		k.remove(o)
		return 0, true
	}
	if o.kind == KindZSet {
		return (&zset{k.treeOf(o)}).sweepStale(limit), false
	}
	return k.hashOf(o).reclaim(limit), false
}

// takeDue returns up to limit rows of a database's index that are due, and moves its floor past them.
func (k *Keyspace) takeDue(db, limit int) (rows []indexed) {
	floor, space := &k.Sweeper.dbs[db], k.spaceOf(db)
	total := k.expiring(db) + k.counter(k.rowIn(space, rowPending, 0))
	if total == 0 {
		*floor = sweepFloor{at: math.MaxInt64}
		return nil
	}
	next := sweepFloor{at: k.Now + lookAhead<<floor.misses}
	check(k.Rows.Scan(k.expiryRow(space, floor.at, floor.name), k.expiryRow(space, next.at, nil), func(key, _ []byte) bool {
		at, name := int64(binary.BigEndian.Uint64(key[len(space)+1:])), bytes.Clone(key[len(space)+9:])
		if at > k.Now || len(rows) == limit {
			next = sweepFloor{at: at, name: name}
			return false
		}
		rows = append(rows, indexed{at, name})
		return true
	}))
	switch uint64(len(rows)) {
	case 0:
		next.misses = min(floor.misses+1, missesMax)
	case total:
		next = sweepFloor{at: math.MaxInt64}
	}
	*floor = next
	return rows
}
