package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"strings"

	"github.com/RaduBerinde/btreemap"
)

// RowReader reads an ordered map of byte rows. An error is an I/O error.
type RowReader interface {
	// Get returns a row's value, which stays valid and which nobody changes. It does not retain key.
	Get(key []byte) (value []byte, found bool, err error)
	// Scan visits the rows with from <= key < to in ascending order, until visit returns false. A nil to has no upper bound.
	// key and value are valid during the call. visit may read rows but must not change any.
	Scan(from, to []byte, visit func(key, value []byte) bool) error
}

// Rows is the storage of a Keyspace.
type Rows interface {
	RowReader
	// Set retains value, which is not empty and which nobody changes afterwards. It does not retain key.
	Set(key, value []byte)
	// Delete removes a row, if it exists.
	Delete(key []byte)
	// Drop gives up all rows that begin with prefix, in constant time. They may linger, so the caller never reads or writes
	// under the prefix again.
	Drop(prefix []byte)
}

// Overlay is a Rows that keeps its changes in memory, above a base that it does not change. Reads may run concurrently with each
// other, but not with a change.
type Overlay struct {
	base RowReader
	// changes has a nil value for a deleted row.
	changes map[string]*change
	order   *btreemap.BTreeMap[rowKey, *change]
	dropped []string
	bytes   int
	// marks counts the calls of Mark, and sinceMark is what SinceMark returns.
	marks     uint64
	sinceMark int
	// savepoint numbers the last savepoint, which is open while saving is set. savedDrops is len(dropped) as of it.
	savepoint  uint64
	saving     bool
	savedDrops int
	// past is set in a view, which reads the rows as of the savepoint.
	past bool
	// arena is set in a Transaction.
	arena *Arena
}

// rowKey repeats the first bytes of a key, so that most comparisons need not load the rest.
type rowKey struct {
	head  uint64
	whole string
}

func keyOf(key string) rowKey {
	var head [8]byte
	copy(head[:], key)
	return rowKey{binary.BigEndian.Uint64(head[:]), key}
}

func (a rowKey) compare(b rowKey) int {
	if a.head != b.head {
		return cmp.Compare(a.head, b.head)
	}
	return strings.Compare(a.whole, b.whole)
}

type change struct {
	value []byte
	// marks is Overlay.marks as of the last write.
	marks uint64
	// saved is the value as of the savepoint with the number savepoint. added says that the overlay had no change of the row then.
	saved     []byte
	savepoint uint64
	added     bool
}

// lookup returns the value of a change, and false if the row is that of the base.
func (o *Overlay) lookup(c *change) (value []byte, changed bool) {
	switch {
	case c == nil:
		return nil, false
	case o.past && c.savepoint == o.savepoint:
		return c.saved, !c.added
	}
	return c.value, true
}

// changeOverhead is the approximate memory that a changed row takes beside its key and value.
const changeOverhead = 96

// NewOverlay returns an overlay without changes. A nil base has no rows.
func NewOverlay(base RowReader) *Overlay {
	return &Overlay{base: base, changes: map[string]*change{}, order: btreemap.New[rowKey, *change](16, rowKey.compare)}
}

// Get implements RowReader.
func (o *Overlay) Get(key []byte) ([]byte, bool, error) {
	if value, changed := o.lookup(o.changes[string(key)]); changed {
		return value, value != nil, nil
	}
	if o.base == nil {
		return nil, false, nil
	}
	return o.base.Get(key)
}

// Set implements Rows.
func (o *Overlay) Set(key, value []byte) {
	c := o.changes[string(key)]
	switch {
	case c == nil:
		c = o.arena.newChange()
		c.savepoint, c.added = o.savepoint, true
		name := string(key)
		o.changes[name] = c
		o.order.ReplaceOrInsert(keyOf(name), c)
		o.bytes += len(key) + changeOverhead
	case !o.saving:
		c.saved = nil
	case c.savepoint != o.savepoint:
		c.saved, c.savepoint, c.added = c.value, o.savepoint, false
	}
	if c.marks != o.marks {
		o.sinceMark += len(key) + len(c.value) + changeOverhead
	}
	grown := len(value) - len(c.value)
	o.bytes, o.sinceMark = o.bytes+grown, o.sinceMark+grown
	c.value, c.marks = value, o.marks
}

// Delete implements Rows.
func (o *Overlay) Delete(key []byte) {
	if o.base != nil {
		o.Set(key, nil)
	} else if _, c, found := o.order.Delete(keyOf(string(key))); found {
		delete(o.changes, string(key))
		o.bytes -= len(key) + len(c.value) + changeOverhead
	}
}

// Drop implements Rows. Only an overlay without a base deletes the rows.
func (o *Overlay) Drop(prefix []byte) {
	if o.base != nil {
		o.dropped = append(o.dropped, string(prefix))
		o.bytes += len(prefix) + changeOverhead
		return
	}
	var keys []string
	o.order.AscendFunc(btreemap.GE(keyOf(string(prefix))), btreemap.LT(keyOf(string(PrefixEnd(prefix)))), func(key rowKey, _ *change) bool {
		keys = append(keys, key.whole)
		return true
	})
	for _, key := range keys {
		o.Delete([]byte(key))
	}
}

// Dropped returns the prefixes that were dropped. The caller must not change the slice.
func (o *Overlay) Dropped() []string { return o.dropped }

// SetBase replaces the base by one that has the same rows.
func (o *Overlay) SetBase(base RowReader) { o.base = base }

// PrefixEnd returns the lowest key above all that begin with prefix, which has a byte other than 0xff.
func PrefixEnd(prefix []byte) []byte {
	end := bytes.Clone(prefix)
	for end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	return end
}

// Scan implements RowReader.
func (o *Overlay) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	next, more := btreemap.GE(keyOf(string(from))), true
	// upTo visits the changed rows from next to stop.
	upTo := func(stop btreemap.UpperBound[rowKey]) {
		o.order.AscendFunc(next, stop, func(key rowKey, c *change) bool {
			value, _ := o.lookup(c)
			more = value == nil || visit([]byte(key.whole), value)
			return more
		})
	}
	if o.base != nil {
		err := o.base.Scan(from, to, func(key, value []byte) bool {
			name := string(key)
			upTo(btreemap.LE(keyOf(name)))
			next = btreemap.GT(keyOf(name))
			_, changed := o.lookup(o.changes[name])
			more = more && (changed || visit(key, value))
			return more
		})
		if err != nil || !more {
			return err
		}
	}
	if to == nil {
		upTo(btreemap.Max[rowKey]())
	} else {
		upTo(btreemap.LT(keyOf(string(to))))
	}
	return nil
}

// Changes visits the changed rows in ascending order. A nil value is a deletion.
func (o *Overlay) Changes(visit func(key string, value []byte) bool) {
	o.order.AscendFunc(btreemap.Min[rowKey](), btreemap.Max[rowKey](), func(key rowKey, c *change) bool {
		return visit(key.whole, c.value)
	})
}

// Save opens a savepoint in constant time, in place of the last one. The overlay must have a base.
func (o *Overlay) Save() { o.savepoint, o.saving, o.savedDrops = o.savepoint+1, true, len(o.dropped) }

// Forget closes the savepoint.
func (o *Overlay) Forget() { o.saving = false }

// Rollback undoes the changes since the open savepoint. It takes time in proportion to all changes.
func (o *Overlay) Rollback() {
	for key, c := range o.changes {
		switch {
		case c.savepoint != o.savepoint:
		case c.added:
			delete(o.changes, key)
			o.order.Delete(keyOf(key))
			o.bytes -= len(key) + len(c.value) + changeOverhead
		default:
			o.bytes += len(c.saved) - len(c.value)
			c.value = c.saved
		}
	}
	o.dropped = o.dropped[:o.savedDrops]
}

// View returns the overlay's rows above another base. If a savepoint is open, they are the rows as of it, until it is closed.
// Reads of the view must not run concurrently with a change of the overlay.
func (o *Overlay) View(base RowReader) RowReader {
	return &Overlay{base: base, changes: o.changes, order: o.order, savepoint: o.savepoint, past: o.saving}
}

// Mark begins the period that SinceMark measures.
func (o *Overlay) Mark() { o.marks, o.sinceMark = o.marks+1, 0 }

// SinceMark returns the approximate memory of the rows that were written since Mark. It does not depend on earlier changes.
func (o *Overlay) SinceMark() int { return o.sinceMark }

// Len returns the number of changed rows.
func (o *Overlay) Len() int { return len(o.changes) }

// Bytes returns the approximate memory that the changes take.
func (o *Overlay) Bytes() int { return o.bytes }
