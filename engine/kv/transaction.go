package kv

import (
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"
)

// rowLastTransactionID holds the last number that a Transaction has used as an object ID or a version.
const rowLastTransactionID = 'j'

// firstTransactionID is above the IDs that other commands allocate, and above every log index, which they use as versions.
const firstTransactionID = 1 << 48

// Transaction is an overlay whose changes are replicated as rows, above a base in which other keys keep changing. Transactions must
// commit one at a time. They allocate IDs from a range of their own, and their changes of counters are relative.
type Transaction struct {
	*Overlay
	// Version is the Keyspace.Version of the transaction's commands.
	Version uint64
	// counters has the value that each changed counter had in the base.
	counters map[string]uint64
}

// NewTransaction returns a transaction without changes. arena may be nil.
func NewTransaction(base RowReader, arena *Arena) (*Transaction, error) {
	last, err := readCounter(base, string(rowLastTransactionID))
	t := &Transaction{Overlay: arena.newOverlay(base), Version: max(last, firstTransactionID) + 1, counters: map[string]uint64{string(rowLastID): 0}}
	t.Set([]byte{rowLastID}, binary.AppendUvarint(nil, t.Version))
	return t, err
}

func readCounter(rows RowReader, key string) (uint64, error) {
	row, _, err := rows.Get([]byte(key))
	n, _ := binary.Uvarint(row)
	return n, err
}

// counting is told the value of a counter that is about to change.
func (t *Transaction) counting(key []byte, value uint64) {
	if _, known := t.counters[string(key)]; !known {
		t.counters[string(key)] = value
	}
}

// Rollback is Overlay.Rollback. It also forgets the counters that are unchanged again, whose base may differ when they are next read.
func (t *Transaction) Rollback() {
	t.Overlay.Rollback()
	maps.DeleteFunc(t.counters, func(key string, _ uint64) bool { return t.changes.find([]byte(key)) < 0 })
}

// KeyChanges is Changes without the counters, so it visits only rows that belong to one key.
func (t *Transaction) KeyChanges(visit func(key string, value []byte) bool) {
	t.Changes(func(key string, value []byte) bool {
		_, counter := t.counters[key]
		return counter || visit(key, value)
	})
}

// Release frees the value of a row that KeyChanges has visited, for a transaction that runs no more commands.
func (t *Transaction) Release(key string) {
	t.changes.at(t.changes.find([]byte(key))).value, t.undo = nil, nil
}

// ErrOvertaken says that another transaction has committed since this one began.
var ErrOvertaken = errors.New("kv: another transaction has committed")

// CounterChanges visits the counters with the values that they have once the transaction is applied to current.
func (t *Transaction) CounterChanges(current RowReader, visit func(key string, value []byte)) error {
	if last, err := readCounter(current, string(rowLastTransactionID)); err != nil {
		return err
	} else if last >= t.Version {
		return ErrOvertaken
	}
	for _, key := range slices.Sorted(maps.Keys(t.counters)) {
		value, changed := view{o: t.Overlay}.value(t.changes.find([]byte(key)))
		if key == string(rowLastID) {
			visit(string(rowLastTransactionID), value)
			continue
		}
		n, _ := binary.Uvarint(value)
		if !changed || n == t.counters[key] {
			continue
		}
		base, err := readCounter(current, key)
		if err != nil {
			return err
		}
		n += base - t.counters[key]
		if n == 0 {
			visit(key, nil)
		} else {
			visit(key, binary.AppendUvarint(nil, n))
		}
	}
	return nil
}

// KeyOfRow returns the key whose header a row is. Every change of a key writes or deletes its header.
func KeyOfRow(row []byte) (key Key, ok bool) {
	if len(row) == 0 || row[0] >= Databases {
		return Key{}, false
	}
	_, n := binary.Uvarint(row[1:])
	if rest := row[1+max(n, 0):]; len(rest) > cursorBytes && rest[0] == rowHeader {
		return Key{DB: int(row[0]), Name: rest[1+cursorBytes:]}, true
	}
	return Key{}, false
}

// IdleSweeper returns a Sweeper for empty expiry indexes. Its Next is then the earliest expiry that commands have set.
func IdleSweeper() (s Sweeper) {
	for db := range s.dbs {
		s.dbs[db].at = math.MaxInt64
	}
	return s
}

// Expect tells the Sweeper that a transaction has added a row for that time to an expiry index.
func (s *Sweeper) Expect(at int64) {
	for db := range s.dbs {
		s.lower(db, at)
	}
}
