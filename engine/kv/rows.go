package kv

import "bytes"

// RowReader reads an ordered map of byte rows. An error is an I/O error.
type RowReader interface {
	// Get returns a row's value, which stays valid and which nobody changes. It does not retain key. The value may
	// be part of a much larger block, so copy it to keep it for long.
	Get(key []byte) (value []byte, found bool, err error)
	// Scan visits the rows with from <= key < to in ascending order, until visit returns false. A nil to has no upper bound.
	// key and value are valid during the call. visit may read rows but must not change any.
	Scan(from, to []byte, visit func(key, value []byte) bool) error
	// Step is Scan, but it also ends when skips runs out. It then returns the key above from at which to continue, and otherwise nil.
	Step(from, to []byte, skips *Skips, visit func(key, value []byte) bool) (resume []byte, err error)
}

// Skips is the number of deleted rows that a scan may still pass. A nil *Skips has no limit. Replicas keep deleted rows for different
// times, so a replicated command must not have one.
type Skips int

// StepSkips is about the work of reading a hundred keys.
const StepSkips Skips = 512

// Take counts n deleted rows, and reports whether the scan may pass them.
func (s *Skips) Take(n int) bool {
	if s == nil {
		return true
	}
	*s -= Skips(n)
	return *s >= 0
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
	base    RowReader
	changes changeTable
	dropped []string
	bytes   int
	// marks counts the calls of Mark, and sinceMark is what SinceMark returns.
	marks     uint64
	sinceMark int
	// A savepoint is open while saving is set. savedRows and savedDrops are the lengths of changes and
	// dropped as of it, and undo has the values of those rows that were overwritten since.
	saving                bool
	savedRows, savedDrops int
	undo                  []savedValue
}

type savedValue struct {
	n     int
	value []byte
}

// changeOverhead is the approximate memory that a changed row takes beside its key and value.
const changeOverhead = 96

// NewOverlay returns an overlay without changes. A nil base has no rows.
func NewOverlay(base RowReader) *Overlay { return &Overlay{base: base} }

// Get implements RowReader.
func (o *Overlay) Get(key []byte) ([]byte, bool, error) { return view{o, o.base, false}.Get(key) }

// Scan implements RowReader.
func (o *Overlay) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return view{o, o.base, false}.Scan(from, to, visit)
}

// Step implements RowReader.
func (o *Overlay) Step(from, to []byte, skips *Skips, visit func(key, value []byte) bool) ([]byte, error) {
	return view{o, o.base, false}.Step(from, to, skips, visit)
}

// Set implements Rows.
func (o *Overlay) Set(key, value []byte) {
	n := o.changes.find(key)
	if n < 0 {
		n = o.changes.add(key)
		o.bytes += len(key) + changeOverhead
	}
	c := o.changes.at(n)
	if o.saving && n < o.savedRows && !o.overwritten(n) {
		c.undo, o.undo = len(o.undo), append(o.undo, savedValue{n, c.value})
	}
	if c.marks != o.marks {
		o.sinceMark += len(key) + len(c.value) + changeOverhead
	}
	grown := len(value) - len(c.value)
	o.bytes, o.sinceMark = o.bytes+grown, o.sinceMark+grown
	c.value, c.marks = value, o.marks
}

func (o *Overlay) overwritten(n int) bool {
	i := o.changes.at(n).undo
	return i < len(o.undo) && o.undo[i].n == n
}

// Delete implements Rows.
func (o *Overlay) Delete(key []byte) { o.Set(key, nil) }

// Drop implements Rows. Only an overlay without a base deletes the rows.
func (o *Overlay) Drop(prefix []byte) {
	if o.base != nil {
		o.dropped = append(o.dropped, string(prefix))
		o.bytes += len(prefix) + changeOverhead
		return
	}
	_ = o.Scan(prefix, PrefixEnd(prefix), func(key, _ []byte) bool { // only a base can fail
		o.Delete(key)
		return true
	})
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

// Changes visits the changed rows in ascending order. A nil value is a deletion.
func (o *Overlay) Changes(visit func(key string, value []byte) bool) {
	t := &o.changes
	for h := t.seek(make(runHeap, 0, 32), nil); len(h) > 0; h = t.next(h) {
		if c := t.at(h.first()); !visit(c.key, c.value) {
			return
		}
	}
}

// Save opens a savepoint, in place of the last one. The overlay must have a base.
func (o *Overlay) Save() {
	clear(o.undo)
	o.saving, o.savedRows, o.savedDrops, o.undo = true, o.changes.len, len(o.dropped), o.undo[:0]
}

// Forget closes the savepoint.
func (o *Overlay) Forget() { o.saving, o.undo = false, nil }

// Rollback undoes the changes since the open savepoint. It takes time in proportion to all changes.
func (o *Overlay) Rollback() {
	for _, saved := range o.undo {
		c := o.changes.at(saved.n)
		o.bytes += len(saved.value) - len(c.value)
		c.value = saved.value
	}
	for n := o.savedRows; n < o.changes.len; n++ {
		c := o.changes.at(n)
		o.bytes -= len(c.key) + len(c.value) + changeOverhead
	}
	o.changes.truncate(o.savedRows)
	o.dropped = o.dropped[:o.savedDrops]
}

// View returns the overlay's rows above another base. If a savepoint is open, they are the rows as of it, until it is closed.
// Reads of the view must not run concurrently with a change of the overlay.
func (o *Overlay) View(base RowReader) RowReader { return view{o, base, o.saving} }

// view reads an overlay's changes above a base, as of the savepoint if past is set.
type view struct {
	o    *Overlay
	base RowReader
	past bool
}

// value returns the value of change n, and false if the row is that of the base.
func (v view) value(n int) (value []byte, changed bool) {
	switch {
	case n < 0 || v.past && n >= v.o.savedRows:
		return nil, false
	case v.past && v.o.overwritten(n):
		return v.o.undo[v.o.changes.at(n).undo].value, true
	}
	return v.o.changes.at(n).value, true
}

func (v view) Get(key []byte) ([]byte, bool, error) {
	if value, changed := v.value(v.o.changes.find(key)); changed || v.base == nil {
		return value, value != nil, nil
	}
	return v.base.Get(key)
}

func (v view) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	_, err := v.Step(from, to, nil, visit)
	return err
}

func (v view) Step(from, to []byte, skips *Skips, visit func(key, value []byte) bool) (resume []byte, err error) {
	t := &v.o.changes
	h, more := t.seek(make(runHeap, 0, 16), from), true
	var key []byte
	// visitBelow visits the changed rows below stop, or all if it is nil, and reports whether stop is changed.
	visitBelow := func(stop []byte) bool {
		for ; more && len(h) > 0; h = t.next(h) {
			name := t.at(h.first()).key
			value, changed := v.value(h.first())
			switch {
			case stop != nil && name >= string(stop):
				return changed && name == string(stop)
			case value != nil:
				key = append(key[:0], name...)
				more = visit(key, value)
			case !skips.Take(1):
				more, resume = false, append([]byte(name), 0)
			}
		}
		return false
	}
	var paused []byte
	if v.base != nil {
		paused, err = v.base.Step(from, to, skips, func(key, value []byte) bool {
			if changed := visitBelow(key); more && !changed {
				more = visit(key, value)
			}
			return more
		})
	}
	switch {
	case err != nil:
	case paused == nil:
		visitBelow(to)
	default:
		visitBelow(paused)
		if more {
			resume = paused
		}
	}
	return resume, err
}

// Mark begins the period that SinceMark measures.
func (o *Overlay) Mark() { o.marks, o.sinceMark = o.marks+1, 0 }

// SinceMark returns the approximate memory of the rows that were written since Mark. It does not depend on earlier changes.
func (o *Overlay) SinceMark() int { return o.sinceMark }

// EncodedBytes returns the size of the changed keys and values, plus overhead for each row.
func (o *Overlay) EncodedBytes(overhead int) int {
	return o.bytes + o.changes.len*(overhead-changeOverhead)
}

// Bytes returns the approximate memory that the changes take.
func (o *Overlay) Bytes() int { return o.bytes }
