package kv

import (
	"bytes"
	"encoding/binary"
	"math"
)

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

// Next returns a cluster time before which Sweep has nothing to do, or math.MaxInt64.
func (s *Sweeper) Next() int64 {
	at := int64(math.MaxInt64)
	for db := range s.dbs {
		at = min(at, s.dbs[db].at)
	}
	return at
}

func expiryRow(space []byte, at int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64(rowIn(space, rowExpiry, 8+len(name)), uint64(at)), name...)
}

func (o *object) expiryRow(at int64) []byte { return expiryRow(o.space, at, o.name) }

// index adds an object to the expiry index.
func (k *Keyspace) index(o *object) {
	k.set(o.expiryRow(o.expiry.At), []byte{0})
	if k.Sweeper != nil && o.expiry.At <= k.Sweeper.dbs[o.db].at {
		k.Sweeper.dbs[o.db] = sweepFloor{at: o.expiry.At}
	}
}

// Sweep deletes up to limit expired keys, by database and then by expiry, and returns their number. It needs a Sweeper.
func (k *Keyspace) Sweep(limit int) (deleted int, err error) {
	err = k.do(func() {
		k.changed = true // limit bounds the work
		for db := 0; db < Databases && deleted < limit; db++ {
			if k.Sweeper.dbs[db].at > k.Now {
				continue
			}
			for _, name := range k.takeDue(db, limit-deleted) {
				k.remove(k.openIn(db, name))
				deleted++
			}
		}
	})
	return deleted, err
}

// takeDue returns up to limit expired keys of a database, and moves its floor past them.
func (k *Keyspace) takeDue(db, limit int) (names [][]byte) {
	floor := &k.Sweeper.dbs[db]
	expiring := k.expiring(db)
	if expiring == 0 {
		*floor = sweepFloor{at: math.MaxInt64}
		return nil
	}
	space := k.spaceOf(db)
	next := sweepFloor{at: k.Now + lookAhead<<floor.misses}
	check(k.Rows.Scan(expiryRow(space, floor.at, floor.name), expiryRow(space, next.at, nil), func(key, _ []byte) bool {
		at, name := int64(binary.BigEndian.Uint64(key[len(space)+1:])), bytes.Clone(key[len(space)+9:])
		if at > k.Now || len(names) == limit {
			next = sweepFloor{at: at, name: name}
			return false
		}
		names = append(names, name)
		return true
	}))
	switch uint64(len(names)) {
	case 0:
		next.misses = min(floor.misses+1, missesMax)
	case expiring:
		next = sweepFloor{at: math.MaxInt64}
	}
	*floor = next
	return names
}
