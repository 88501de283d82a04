package kv

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/errs"
)

// generationRows has the key of each database's generation.
var generationRows = func() (rows [Databases][]byte) {
	for db := range rows {
		rows[db] = []byte{rowGeneration, byte(db)}
	}
	return rows
}()

// spaceOf returns the prefix of all rows of a database: its number and its generation. A flush starts the next generation.
// The result is valid until another database is used.
func (k *Keyspace) spaceOf(db int) []byte {
	if len(k.space) == 0 || int(k.space[0]) != db {
		k.space = binary.AppendUvarint(append(k.space[:0], byte(db)), k.counter(generationRows[db]))
	}
	return k.space
}

// rowIn returns the beginning of a row's key, with room for n more bytes. Like all keys of rows, it is valid until the command ends.
func (k *Keyspace) rowIn(space []byte, kind byte, n int) []byte {
	return append(append(k.temp(len(space)+1+n), space...), kind)
}

func (k *Keyspace) objectPrefix(space []byte, id uint64, n int) []byte {
	return binary.BigEndian.AppendUint64(k.rowIn(space, rowObject, 8+n), id)
}

// prefix returns the beginning of the keys of an object's rows, with room for n more bytes. The object has an ID.
func (k *Keyspace) prefix(o *object, n int) []byte { return k.objectPrefix(o.space, o.id, n) }

// discard gives up the rows under the ID of h, which is or was the header of o. The ID is never used again.
func (k *Keyspace) discard(o *object, h *header) {
	if h.kind == KindList && h.extended {
		k.freeLater(o, h.id)
		return
	}
	k.drop(k.objectPrefix(o.space, h.id, 0))
}

func (k *Keyspace) drop(prefix []byte) {
	k.changed = true
	k.Rows.Drop(prefix)
}

// size returns the number of keys in a database, including expired ones that have not been swept.
func (k *Keyspace) size(db int) uint64 { return k.counter(k.rowIn(k.spaceOf(db), rowKeys, 0)) }

// expiring returns how many of those have an expiry.
func (k *Keyspace) expiring(db int) uint64 { return k.counter(k.rowIn(k.spaceOf(db), rowExpiring, 0)) }

// flush empties a database, in constant time apart from its streams.
func (k *Keyspace) flush(db int) {
	if k.size(db) == 0 && !k.anyHolds() {
		return
	}
	if db == 0 && k.Seals != nil && k.Seals.AnySealed() {
		refuse(errs.Of(errs.Moved))
	}
	if k.Streams != nil {
		k.Streams.FlushStreams(db)
	}
	k.Rows.Drop(k.spaceOf(db))
	k.addTo(generationRows[db], 1)
	k.space = nil
}

// scanHeaders is scanHashed for the keys of a database, expired ones included.
func (k *Keyspace) scanHeaders(db int, cursor uint64, visit func(cursor uint64, name []byte, h *header) bool) (resume uint64) {
	if cursor > cursorMax || k.size(db) == 0 {
		return 0
	}
	var h header
	return k.scanHashed(k.rowIn(k.spaceOf(db), rowHeader, cursorBytes), cursor, func(key, row []byte) bool {
		k.spend(rowWork)
		h = parseHeader(row)
		return visit(cursorAt(key), key[cursorBytes:], &h)
	})
}

// scanHashed visits the rows whose keys are a prefix, a hash and a name, from a hash on, until visit returns false. visit gets the keys
// without the prefix. If Budget.Skips runs out first, it returns the hash at which to continue, and otherwise 0.
func (k *Keyspace) scanHashed(prefix []byte, cursor uint64, visit func(key, row []byte) bool) (resume uint64) {
	var skips *Skips
	if k.Budget != nil {
		skips = k.Budget.Skips
		if !skips.Take(0) {
			k.Budget.exceed()
		}
	}
	last := cursor
	key, err := k.Rows.Step(appendCursor(prefix, cursor), PrefixEnd(prefix), skips, func(key, row []byte) bool {
		last = cursorAt(key[len(prefix):])
		return visit(key[len(prefix):], row)
	})
	check(err)
	if key == nil {
		return 0
	}
	if len(key) >= len(prefix)+cursorBytes {
		resume = cursorAt(key[len(prefix):])
	}
	if resume <= last { // a cursor cannot point between rows with the same hash
		k.Budget.exceed()
	}
	return resume
}
