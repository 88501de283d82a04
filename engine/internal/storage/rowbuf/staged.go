package rowbuf

import (
	"bytes"
	"io"
	"sort"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
)

// Staged is a transaction's changed rows (its delta) that arrive in pieces, in ascending order. It stays encoded and is read by binary
// search, so a row costs four bytes beside its encoding and nothing for the garbage collector. Nothing reads it until Buffer.Splice or
// CopyTo.
type Staged struct {
	blocks  []block
	dropped []string
	// partial is the start of a row that the next piece continues.
	partial     []byte
	rows, bytes int
	// last is the key of the last row. unsorted is set if a row arrived out of key order.
	last     []byte
	unsorted bool

	deletedKeys   []uint64
	streamChanges [][]byte
}

// streamChangesKey is the key of the pseudo-rows that carry a transaction's stream changes, from
// feature level 5. No row of package kv has it.
const streamChangesKey = "\xff"

// WriteStreamChanges adds whole stream changes to a delta that is being uploaded.
func WriteStreamChanges(w io.Writer, changes []byte) error {
	_, err := w.Write(appendRow(nil, streamChangesKey, changes))
	return err
}

// TakeStreamChanges removes and returns what WriteStreamChanges wrote, in order.
func (s *Staged) TakeStreamChanges() (changes [][]byte) {
	changes, s.streamChanges = s.streamChanges, nil
	return changes
}

// DeletedKeys returns the kv.Key.Hash of each key that the delta deletes.
func (s *Staged) DeletedKeys() []uint64 { return s.deletedKeys }

// block has the rows that end in one uploaded piece of a transaction's changes. It has at least one.
type block struct {
	data   []byte
	starts []uint32
}

// row returns a key and its value, which is nil for a deletion.
func (b *block) row(i int) (key, value []byte) {
	r := codec.Reader{Rest: b.data[b.starts[i]:]}
	key, value = r.Bytes(), r.Bytes()
	if len(value) == 0 {
		return key, nil
	}
	return key, value[:len(value):len(value)]
}

// stagedRowOverhead covers a row's element of block.starts, and what a Pebble batch adds to its encoding.
const stagedRowOverhead = 8

// Add indexes the rows in the next uploaded piece of the transaction's changes.
func (s *Staged) Add(piece []byte) {
	b := block{data: codec.Append(s.partial, piece)}
	r, end := codec.Reader{Rest: b.data}, 0
	for ; end < len(b.data); end = len(b.data) - len(r.Rest) {
		key, value := r.Bytes(), r.Bytes()
		if r.Failed || len(key)+len(value) == 0 {
			break
		}
		if len(key) == 0 {
			s.dropped = append(s.dropped, string(value))
			continue
		}
		if string(key) == streamChangesKey {
			s.streamChanges, s.bytes = append(s.streamChanges, value), s.bytes-len(value)
			continue
		}
		if deleted, ok := kv.KeyOfRow(key); ok && len(value) == 0 {
			s.deletedKeys = append(s.deletedKeys, deleted.Hash())
		}
		s.unsorted = s.unsorted || bytes.Compare(key, s.last) <= 0
		s.last, b.starts = key, append(b.starts, uint32(end))
	}
	s.partial = b.data[end:]
	if len(b.starts) > 0 {
		s.blocks = append(s.blocks, b)
	}
	s.rows, s.bytes = s.rows+len(b.starts), s.bytes+end+len(b.starts)*stagedRowOverhead
}

// Complete reports whether the rows are in order, and the last piece ended with a whole one.
func (s *Staged) Complete() bool { return len(s.partial) == 0 && !s.unsorted }

// Len returns the number of changes.
func (s *Staged) Len() int { return s.rows + len(s.dropped) }

// CopyTo passes the changes to w. It copies the values.
func (s *Staged) CopyTo(w Writer) {
	for _, prefix := range s.dropped {
		w.Drop([]byte(prefix))
	}
	for c := s.seek(nil); c.valid(); c.next() {
		if key, value := c.row(); value == nil {
			w.Delete(key)
		} else {
			w.Set(key, bytes.Clone(value))
		}
	}
}

// cursor is a position among the rows of a Staged.
type cursor struct {
	blocks []block
	i      int
}

// seek returns the position of the first row that is not below key.
func (s *Staged) seek(key []byte) cursor {
	atLeast := func(b *block, i int) bool {
		found, _ := b.row(i)
		return bytes.Compare(found, key) >= 0
	}
	first := sort.Search(len(s.blocks), func(i int) bool { return atLeast(&s.blocks[i], len(s.blocks[i].starts)-1) })
	c := cursor{blocks: s.blocks[first:]}
	if c.valid() {
		c.i = sort.Search(len(c.blocks[0].starts), func(i int) bool { return atLeast(&c.blocks[0], i) })
	}
	return c
}

func (c *cursor) valid() bool { return len(c.blocks) > 0 }

func (c *cursor) row() (key, value []byte) { return c.blocks[0].row(c.i) }

func (c *cursor) next() {
	c.i++
	if c.i == len(c.blocks[0].starts) {
		c.blocks, c.i = c.blocks[1:], 0
	}
}

// spliced is a large transaction's changed rows, used as a read layer of a Buffer.
type spliced struct {
	delta *Staged
	base  kv.RowReader
}

func (s *spliced) Get(key []byte) ([]byte, bool, error) {
	if c := s.delta.seek(key); c.valid() {
		if found, value := c.row(); bytes.Equal(found, key) {
			return value, value != nil, nil
		}
	}
	return s.base.Get(key)
}

func (s *spliced) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	_, err := s.Step(from, to, nil, visit)
	return err
}

func (s *spliced) Step(from, to []byte, skips *kv.Skips, visit func(key, value []byte) bool) (resume []byte, err error) {
	c, more := s.delta.seek(from), true
	// visitBelow visits the transaction's changed rows whose keys are below stop, or all of them if stop is nil. It reports whether the
	// next changed row has exactly the key stop.
	visitBelow := func(stop []byte) bool {
		for ; more && c.valid(); c.next() {
			key, value := c.row()
			switch order := bytes.Compare(key, stop); {
			case stop != nil && order >= 0:
				return order == 0
			case value != nil:
				more = visit(key, value)
			case !skips.Take(1):
				more, resume = false, append(bytes.Clone(key), 0)
			}
		}
		return false
	}
	paused, err := s.base.Step(from, to, skips, func(key, value []byte) bool {
		if changed := visitBelow(key); more && !changed {
			more = visit(key, value)
		}
		return more
	})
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

func (s *spliced) Changes(visit func(key string, value []byte) bool) {
	for c := s.delta.seek(nil); c.valid(); c.next() {
		if key, value := c.row(); !visit(string(key), value) {
			return
		}
	}
}

func (s *spliced) Dropped() []string                   { return s.delta.dropped }
func (s *spliced) Bytes() int                          { return s.delta.bytes }
func (s *spliced) EncodedBytes(int) int                { return s.delta.bytes }
func (s *spliced) View(base kv.RowReader) kv.RowReader { return &spliced{s.delta, base} }
func (s *spliced) SetBase(base kv.RowReader)           { s.base = base }
