package topic

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// Blocks are immutable, so the deletion of single entries is recorded in bitmaps (marks), which are checkpointed.
//
// Invariant I15: the IDs of live entries increase with their offsets, and none exceeds the topic's last ID. After XSETID, the IDs of
// removed entries may be out of order. A search by ID may still start at any block whose first ID is not above the target: while the target
// entry is live, all later blocks begin with a higher ID.

type streamState struct {
	// Marks has the deletion bitmaps for offsets from Topic.First on, and marked counts their set bits. Every offset below Topic.First is
	// removed.
	Marks  map[uint64]*markChunk
	marked uint64
	// added counts all entries ever added to the stream (XINFO's entries-added). maxDeleted is the greatest ID that XDEL removed.
	added      uint64
	maxDeleted proto.StreamID
	// version is the raft index of the last change. If only metadata has changed since an earlier
	// version, watched is that one, and otherwise 0.
	version, watched uint64
	// expireAt is the key's expiry in key time (0: never), expireWall the same in Unix time, as reported to clients.
	expireAt, expireWall int64
	// rewound is set once XSETID has lowered the last ID. Blocks may then be out of ID order.
	rewound bool
	// expires is set once any message has a retention, and expiresOutOfOrder once a message expires before an earlier one. lastExpiry is the latest
	// expiry so far.
	expires, expiresOutOfOrder bool
	lastExpiry                 int64
	// counts caches the number of live entries per chunk of offsets while ExpiresOutOfOrder is set. countMu guards it.
	counts map[uint64]rangeCount
	// dropping is set while the removal of acknowledged messages from the head of the log is unfinished.
	dropping bool
	usage    Usage

	goneMarks []uint64 // stored bitmap rows that are now empty; the next checkpoint deletes them
	dead      []uint64 // base offsets of blocks whose entries were all deleted since the last checkpoint
	firstThen uint64   // Topic.First as of the last checkpoint
}

// markChunk is the deletion bitmap of 4096 consecutive offsets.
type markChunk struct {
	bits          [(store.ChunkMask + 1) / 64]uint64
	n             uint64
	dirty, stored bool
}

func (c *markChunk) has(low uint64) bool { return c.bits[low/64]&(1<<(low%64)) != 0 }

// below counts the removed messages at chunk-relative offsets below low.
func (c *markChunk) below(low uint64) uint64 {
	n := 0
	for i := range low / 64 {
		n += bits.OnesCount64(c.bits[i])
	}
	if low%64 != 0 {
		n += bits.OnesCount64(c.bits[low/64] & (1<<(low%64) - 1))
	}
	return uint64(n)
}

// Removed reports whether the entry at off was removed by XDEL or trimming.
func (t *Topic) Removed(off uint64) bool {
	if off < t.first {
		return true
	}
	if t.marked == 0 {
		return false
	}
	c := t.Marks[off>>store.ChunkShift]
	return c != nil && c.has(off&store.ChunkMask)
}

// skipMarked returns the first offset from off on that is not marked as removed.
func (t *Topic) skipMarked(off uint64) uint64 {
	for t.marked > 0 {
		c := t.Marks[off>>store.ChunkShift]
		if c == nil {
			break
		}
		if c.n > store.ChunkMask {
			off = (off | store.ChunkMask) + 1
			continue
		}
		if kept := ^c.bits[off&store.ChunkMask/64] >> (off % 64); kept != 0 {
			return off + uint64(bits.TrailingZeros64(kept))
		}
		off = (off | 63) + 1
	}
	return off
}

// skipMarkedBack returns the start of the run of offsets that are marked as removed and end before off.
func (t *Topic) skipMarkedBack(off uint64) uint64 {
	for t.marked > 0 && off > 0 {
		last := off - 1
		c := t.Marks[last>>store.ChunkShift]
		if c == nil {
			break
		}
		if c.n > store.ChunkMask {
			off = last &^ store.ChunkMask
			continue
		}
		if kept := ^c.bits[last&store.ChunkMask/64] << (63 - last%64); kept != 0 {
			return off - uint64(bits.LeadingZeros64(kept))
		}
		off = last &^ 63
	}
	return off
}

// MarkWord returns the removal marks of the 64 aligned offsets that include off.
func (t *Topic) MarkWord(off uint64) uint64 {
	if c := t.Marks[off>>store.ChunkShift]; c != nil {
		return c.bits[off&store.ChunkMask>>WordShift]
	}
	return 0
}

// MarksIn counts the offsets marked as removed in [from, to).
func (t *Topic) MarksIn(from, to uint64) uint64 {
	if t.marked == 0 || from >= to {
		return 0
	}
	n := uint64(0)
	t.eachMarks(from>>store.ChunkShift, to>>store.ChunkShift+1, func(key uint64, c *markChunk) {
		base := key << store.ChunkShift
		if lo, hi := max(from, base)-base, min(to-base, store.ChunkMask+1); hi-lo > store.ChunkMask {
			n += c.n
		} else {
			n += c.below(hi) - c.below(lo)
		}
	})
	return n
}

// eachMarks visits the deletion bitmaps with keys in [from, to), in no particular order. visit may delete the one that it is given.
func (t *Topic) eachMarks(from, to uint64, visit func(key uint64, c *markChunk)) {
	if to-from > uint64(len(t.Marks)) {
		for key, c := range t.Marks {
			if key >= from && key < to {
				visit(key, c)
			}
		}
		return
	}
	for key := from; key < to; key++ {
		if c := t.Marks[key]; c != nil {
			visit(key, c)
		}
	}
}

// Remove removes the live message at an offset of block b, and reports whether that took a new
// deletion bitmap.
func (ts *Set) Remove(t *Topic, b *block.Block, off uint64) (grew bool) {
	bitmaps := len(t.Marks)
	t.mark(off)
	t.noteDead(b)
	t.version, t.watched = ts.Store.Index, 0
	ts.Store.DirtyBytes.Add(8)
	return len(t.Marks) > bitmaps
}

// DeleteEntry is Remove for XDEL of message i of b, which also counts as the stream's deleted ID.
func (ts *Set) DeleteEntry(t *Topic, b *block.Block, i uint32) (grew bool) {
	if id := b.StreamOf(i); proto.Less(t.maxDeleted, id) {
		t.maxDeleted = id
	}
	ts.Store.NoteKey(t.Name)
	return ts.Remove(t, b, b.Base+uint64(i))
}

// mark records the removal of a live entry.
func (t *Topic) mark(off uint64) {
	t.dirty = true
	t.recheckCopy(off)
	if off == t.first { // the first entry was removed: advance the start of the log past it and any removed ones that follow
		t.RemoveBelow(t.skipMarked(off + 1))
		return
	}
	key, low := off>>store.ChunkShift, off&store.ChunkMask
	t.ownMarks(key)
	c := t.Marks[key]
	if c == nil {
		c = &markChunk{}
		if t.Marks == nil {
			t.Marks = make(map[uint64]*markChunk)
		}
		t.Marks[key] = c
	}
	c.bits[low/64] |= 1 << (low % 64)
	c.n++
	c.dirty = true
	t.marked++
}

// RemoveBelow notes that everything below off is removed.
func (t *Topic) RemoveBelow(off uint64) {
	if off <= t.first {
		return
	}
	drop := func(key uint64, c *markChunk) {
		t.marked -= c.n
		if c.stored {
			t.goneMarks = append(t.goneMarks, key)
		}
		delete(t.Marks, key)
	}
	last := off >> store.ChunkShift
	if t.marked > 0 {
		t.ownMarks(last)
		t.eachMarks(t.first>>store.ChunkShift, last, drop)
		if c := t.Marks[last]; c != nil {
			low := off & store.ChunkMask
			n := c.below(low)
			if n == c.n {
				drop(last, c)
			} else if n > 0 {
				clear(c.bits[:low/64])
				c.bits[low/64] &^= 1<<(low%64) - 1
				c.n -= n
				c.dirty = true
				t.marked -= n
			}
		}
	}
	t.first = off
	t.gone = max(t.gone, off)
	t.dirty = true
}

func (c *markChunk) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	for _, w := range c.bits {
		b = binary.AppendUvarint(b, w)
	}
	return b
}

func parseMarks(row []byte) (*markChunk, error) {
	r := store.ReadRow(store.RowMarks, row)
	c := &markChunk{stored: true}
	for i := range c.bits {
		c.bits[i] = r.Uvarint()
		c.n += uint64(bits.OnesCount64(c.bits[i]))
	}
	if c.n == 0 {
		r.Fail()
	}
	return c, r.Err()
}

// append encodes the stream fields that are stored in the topic's row. The deletion bitmaps have their own rows.
func (s *streamState) append(b []byte) []byte {
	u := &s.usage
	bounds := u.IdempotentUntil != 0 || u.KeyedUntil != 0
	b = append(b, proto.Flags(s.rewound, s.expires, s.expiresOutOfOrder, s.dropping, u.Streamed, u.Coalesces, bounds, s.watched != 0))
	b = binary.AppendUvarint(b, s.added)
	b = proto.AppendStreamID(b, s.maxDeleted)
	b = binary.AppendUvarint(b, s.version)
	b = codec.AppendVarint(b, s.expireAt)
	b = codec.AppendVarint(b, s.expireWall)
	b = codec.AppendVarint(b, s.lastExpiry)
	if bounds {
		b = codec.AppendVarint(codec.AppendVarint(b, u.IdempotentUntil), u.KeyedUntil)
	}
	if s.watched != 0 {
		b = binary.AppendUvarint(b, s.watched)
	}
	return b
}

func parseStreamPart(r *proto.Reader) streamState {
	f := r.Flags(8)
	s := streamState{rewound: f&1 != 0, expires: f&2 != 0, expiresOutOfOrder: f&4 != 0, dropping: f&8 != 0, added: r.Uvarint(), maxDeleted: r.StreamID(),
		version: r.Uvarint(), expireAt: r.Varint(), expireWall: r.Varint(), lastExpiry: r.Varint()}
	s.usage = (Usage{Streamed: f&16 != 0, Coalesces: f&32 != 0})
	if f&64 != 0 {
		s.usage.IdempotentUntil, s.usage.KeyedUntil = r.Varint(), r.Varint()
		if s.usage.IdempotentUntil == 0 && s.usage.KeyedUntil == 0 {
			r.Fail()
		}
	}
	if f&128 != 0 {
		s.watched = r.Uvarint()
		if s.watched == 0 {
			r.Fail()
		}
	}
	return s
}

// countAdded updates the topic's counters for a newly added message with the given expiry.
func (t *Topic) countAdded(expiry int64) {
	t.added++
	if expiry != order.Never {
		t.expires = true
	}
	if expiry < t.lastExpiry {
		t.expiresOutOfOrder = true
	}
	t.lastExpiry = max(t.lastExpiry, expiry)
}

// cachedCount returns the cached count of live messages in a chunk of offsets, if it is still valid at now. Otherwise it returns a zero
// count that covers no offsets.
func (t *Topic) cachedCount(key uint64, now int64) rangeCount {
	from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next)
	c := t.counts[key]
	if c.first != from || c.marks != t.MarksIn(from, to) || now < c.from || now >= c.until {
		return rangeCount{until: order.Never, to: from}
	}
	return c
}

// noteDead schedules a block for deletion at the next checkpoint if all its entries are removed. It ignores the block of the log entry
// being applied, which is checked when that entry ends. It also ignores a block that starts below Topic.First, which is deleted with the
// head of the topic.
func (t *Topic) noteDead(b *block.Block) {
	if b != t.openBlock && b.Base >= t.first && t.AllRemoved(b) {
		t.dead = append(t.dead, b.Base)
	}
}

// AllRemoved reports whether every entry of a block was removed.
func (t *Topic) AllRemoved(b *block.Block) bool {
	from := max(b.Base, t.first)
	return b.End() <= from || t.MarksIn(from, b.End()) == b.End()-from
}

func (ts *Set) encodeMarks(batch lsm.Batch, t *Topic) {
	slices.Sort(t.goneMarks) // equal histories write equal batches
	for _, key := range t.goneMarks {
		_ = batch.Delete(ts.Store.Key(store.RowMarks, t.Inc, key), nil) // writes to an in-memory batch cannot fail
	}
	t.goneMarks = nil
	for _, key := range order.SortedKeys(t.Marks) {
		if c := t.Marks[key]; c.dirty {
			c.dirty, c.stored = false, true
			ts.Store.Packs.Loosen() // partly deleted blocks may make a pack worth compacting
			ts.Store.Put(batch, c.appendRow(ts.Store.RowBuf[:0]), store.RowMarks, t.Inc, key)
		}
	}
}

func (ts *Set) loadMarks(key, v []byte) error {
	inc, _ := store.KeyPart(key, 0)
	no, _ := store.KeyPart(key, 1)
	t := ts.ByInc[inc]
	if t == nil {
		return fmt.Errorf("marks of unknown topic %d: %w", inc, proto.ErrMalformed)
	}
	c, err := parseMarks(v)
	if err != nil {
		return err
	}
	if t.Marks == nil {
		t.Marks = make(map[uint64]*markChunk)
	}
	t.Marks[no] = c
	t.marked += c.n
	return nil
}
