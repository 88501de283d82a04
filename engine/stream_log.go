package engine

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
)

// This file gives stream commands access to a topic's log: look-up by stream ID, iteration in both
// directions and deletion of single entries. Blocks are immutable. Deletions are recorded in
// bitmaps (marks), which are checkpointed.
//
// Invariant I15: the IDs of live entries increase with their offsets, and none exceeds the topic's
// last ID. After XSETID, the IDs of removed entries may be out of order. A search that starts at a
// block whose first ID is not above the target still finds every live match, because no block with
// a lower first ID can be written while such an entry is live.

// streamPart is a topic's state as a stream.
type streamPart struct {
	// marks has the deletion bitmaps for offsets from topic.first on, and marked counts their set
	// bits. Every offset below topic.first is removed.
	marks  map[uint64]*markChunk
	marked uint64
	// added is entries-added, maxDeleted the greatest ID that XDEL removed.
	added      uint64
	maxDeleted proto.StreamID
	// changed is the raft index of the last change, for WATCH.
	changed uint64
	// expireAt is the key's expiry in cluster time (0: never), expireWall the same in Unix time, as
	// reported to clients.
	expireAt, expireWall int64
	// rewound is set once XSETID has lowered the last ID. Blocks may then be out of ID order.
	rewound bool
	// expires is set once any message has a retention, and mixed once a message expires before an
	// earlier one. topExpiry is the latest expiry so far.
	expires, mixed bool
	topExpiry      int64
	// counts caches the number of live entries per chunk of offsets while mixed is set. countMu
	// guards it.
	counts map[uint64]rangeCount
	// catching is set while the removal of acknowledged messages from the head of the log is
	// unfinished.
	catching bool

	goneMarks []uint64 // stored bitmap rows that are now empty; the next checkpoint deletes them
	dead      []uint64 // base offsets of blocks whose entries were all deleted since the last checkpoint
	firstThen uint64   // topic.first as of the last checkpoint
}

// markChunk is the deletion bitmap of 4096 consecutive offsets.
type markChunk struct {
	bits          [(store.ChunkMask + 1) / 64]uint64
	n             uint64
	dirty, stored bool
}

func (c *markChunk) has(low uint64) bool { return c.bits[low/64]&(1<<(low%64)) != 0 }

// below counts the marks under low.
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

// removed reports whether the entry at off was removed by XDEL or trimming.
func (t *topic) removed(off uint64) bool {
	if off < t.first {
		return true
	}
	if t.marked == 0 {
		return false
	}
	c := t.marks[off>>store.ChunkShift]
	return c != nil && c.has(off&store.ChunkMask)
}

// marksIn counts the marked offsets in [from, to).
func (t *topic) marksIn(from, to uint64) uint64 {
	if t.marked == 0 || from >= to {
		return 0
	}
	n := uint64(0)
	count := func(key uint64, c *markChunk) {
		lo, hi := uint64(0), uint64(store.ChunkMask+1)
		if key == from>>store.ChunkShift {
			lo = from & store.ChunkMask
		}
		if key == to>>store.ChunkShift {
			hi = to & store.ChunkMask
		}
		if lo == 0 && hi == store.ChunkMask+1 {
			n += c.n
		} else if hi > lo {
			n += c.below(hi) - c.below(lo)
		}
	}
	first, last := from>>store.ChunkShift, to>>store.ChunkShift
	if last-first > uint64(len(t.marks)) {
		for key, c := range t.marks {
			if key >= first && key <= last {
				count(key, c)
			}
		}
		return n
	}
	for key := first; key <= last; key++ {
		if c := t.marks[key]; c != nil {
			count(key, c)
		}
	}
	return n
}

// mark records the removal of a live entry.
func (t *topic) mark(off uint64) {
	t.dirty = true
	t.recheckCopy(off)
	if off == t.first { // advance the start of the log past it and any marked entries that follow
		next := off + 1
		for t.removed(next) {
			next++
		}
		t.removeBelow(next)
		return
	}
	key, low := off>>store.ChunkShift, off&store.ChunkMask
	t.ownMarks(key)
	c := t.marks[key]
	if c == nil {
		c = &markChunk{}
		if t.marks == nil {
			t.marks = make(map[uint64]*markChunk)
		}
		t.marks[key] = c
	}
	c.bits[low/64] |= 1 << (low % 64)
	c.n++
	c.dirty = true
	t.marked++
}

// removeBelow notes that everything below off is removed.
func (t *topic) removeBelow(off uint64) {
	if off <= t.first {
		return
	}
	drop := func(key uint64, c *markChunk) {
		t.marked -= c.n
		if c.stored {
			t.goneMarks = append(t.goneMarks, key)
		}
		delete(t.marks, key)
	}
	last := off >> store.ChunkShift
	if t.marked > 0 {
		t.ownMarks(last)
		if last-t.first>>store.ChunkShift > uint64(len(t.marks)) {
			for key, c := range t.marks {
				if key < last {
					drop(key, c)
				}
			}
			slices.Sort(t.goneMarks)
		} else {
			for key := t.first >> store.ChunkShift; key < last; key++ {
				if c := t.marks[key]; c != nil {
					drop(key, c)
				}
			}
		}
		if c := t.marks[last]; c != nil {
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
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowMarks, v)
	}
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

// append encodes the fields that are stored in the topic's row. The marks have their own rows.
func (s *streamPart) append(b []byte) []byte {
	b = append(b, proto.Flags(s.rewound, s.expires, s.mixed, s.catching))
	b = binary.AppendUvarint(b, s.added)
	b = proto.AppendStreamID(b, s.maxDeleted)
	b = binary.AppendUvarint(b, s.changed)
	b = codec.AppendVarint(b, s.expireAt)
	b = codec.AppendVarint(b, s.expireWall)
	return codec.AppendVarint(b, s.topExpiry)
}

func parseStreamPart(r *proto.Reader) streamPart {
	f := r.Flags(4)
	return streamPart{rewound: f&1 != 0, expires: f&2 != 0, mixed: f&4 != 0, catching: f&8 != 0, added: r.Uvarint(), maxDeleted: r.StreamID(),
		changed: r.Uvarint(), expireAt: r.Varint(), expireWall: r.Varint(), topExpiry: r.Varint()}
}

// blockOf returns the block that the current Raft entry adds to t, creating it with capacity for n
// records if needed.
func (ts *topicState) blockOf(t *topic, n int) *block.Block {
	if t.open == nil {
		t.open = &block.Block{Topic: t.inc, Base: t.next, Index: ts.Index, Cluster: ts.Stamp.Cluster, Wall: ts.Stamp.Wall, Data: ts.Entry, Starts: make([]uint32, 0, n)}
		t.ranges = t.ranges[:0]
		ts.open = append(ts.open, t)
	}
	return t.open
}

// noted updates the topic's counters for a newly added message with the given expiry.
func (t *topic) noted(expiry int64) {
	t.added++
	if expiry != order.Never {
		t.expires = true
	}
	if expiry < t.topExpiry {
		t.mixed = true
	}
	t.topExpiry = max(t.topExpiry, expiry)
}

// seekID returns an offset at or shortly before the first live entry whose ID is at least id.
func (ts *topicState) seekID(t *topic, id proto.StreamID) (uint64, error) {
	if t.open != nil && t.open.Count > 0 && !proto.Less(id, t.open.Stream) {
		return t.open.Base + uint64(t.open.SearchID(id)), nil
	}
	live := t.recent[t.head:]
	if k := sort.Search(len(live), func(i int) bool { return proto.Less(id, live[i].Stream) }); k > 0 {
		return live[k-1].Base + uint64(live[k-1].SearchID(id)), nil
	}
	return ts.seekStored(t, id)
}

func (ts *topicState) seekStored(t *topic, id proto.StreamID) (off uint64, err error) {
	defer ts.RecoverCorruption(&err)
	start := max(t.first, t.floor.offset)
	it, err := ts.DB.NewIter(&pebble.IterOptions{LowerBound: ts.Key(store.RowByStream, t.inc), UpperBound: ts.Key(store.RowByStream, t.inc+1)})
	if err != nil {
		return 0, fmt.Errorf("engine: reading the ID index: %w", err)
	}
	defer func() { _ = it.Close() }()
	key := ts.Key(store.RowByStream, t.inc, id.Ms, id.Seq, ^uint64(0))
	for ok := it.SeekLT(key); ok; ok = it.Prev() {
		base, _ := store.KeyPart(it.Key(), 3)
		v, err := it.ValueAndErr()
		if err != nil {
			return 0, fmt.Errorf("engine: reading the ID index: %w", err)
		}
		r := proto.NewReader(v)
		index := r.Uvarint()
		if err := r.Err(); err != nil {
			return 0, fmt.Errorf("engine: ID row %x: %w", it.Key(), err)
		}
		if !ts.SeeLaterRows && (index > ts.Index || ts.Applying && index == ts.Index) {
			continue // written by a Raft entry that has not been replayed yet
		}
		if base < start {
			return start, nil
		}
		b, err := ts.blockFor(t, base)
		if err != nil {
			return 0, err
		}
		if b == nil || b.Base != base {
			return max(base, start), nil // the block's header has been deleted
		}
		return max(base+uint64(b.SearchID(id)), start), nil
	}
	if err := it.Error(); err != nil {
		return 0, fmt.Errorf("engine: reading the ID index: %w", err)
	}
	return start, nil
}

// firstFromID returns the first entry that is live at now and whose ID is at least id, or a nil block.
func (ts *topicState) firstFromID(t *topic, id proto.StreamID, now int64) (*block.Block, uint32, error) {
	off, err := ts.seekID(t, id)
	if err != nil {
		return nil, 0, err
	}
	var b *block.Block
	var i uint32
	for {
		if b, i, err = ts.firstLive(t, b, off, now, false); b == nil || err != nil {
			return nil, 0, err
		}
		if !proto.Less(b.StreamOf(i), id) {
			return b, i, nil
		}
		off = b.Base + uint64(i) + 1
	}
}

// entryAt returns the entry with that ID, or a nil block if it is not live at now.
func (ts *topicState) entryAt(t *topic, id proto.StreamID, now int64) (*block.Block, uint32, error) {
	b, i, err := ts.firstFromID(t, id, now)
	if err != nil || b == nil || b.StreamOf(i) != id {
		return nil, 0, err
	}
	return b, i, nil
}

// blockBefore returns the last block that begins below off.
func (ts *topicState) blockBefore(t *topic, off uint64) (b *block.Block, err error) {
	defer ts.RecoverCorruption(&err)
	if t.open != nil && t.open.Base < off {
		return t.open, nil
	}
	live := t.recent[t.head:]
	if k := sort.Search(len(live), func(i int) bool { return live[i].Base >= off }); k > 0 {
		return live[k-1], nil
	}
	it, err := ts.DB.NewIter(&pebble.IterOptions{LowerBound: ts.Key(store.RowBlock, t.inc, t.floor.offset), UpperBound: ts.Key(store.RowBlock, t.inc, min(off, t.next))})
	if err != nil {
		return nil, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	if !it.Last() {
		return nil, it.Error()
	}
	return ts.headerAt(t, it)
}

// lastLive returns the last entry below off that is live at now, or a nil block.
func (ts *topicState) lastLive(t *topic, hint *block.Block, off uint64, now int64) (*block.Block, uint32, error) {
	for off > t.first {
		b := hint
		if b == nil || off <= b.Base || off > b.End() {
			var err error
			if b, err = ts.blockBefore(t, off); err != nil || b == nil {
				return nil, 0, err
			}
		}
		hint = nil
		if b.LastExpiry > now {
			for at := min(off, b.End()); at > b.Base; at-- {
				i := uint32(at - 1 - b.Base)
				if b.Expiry(i) > now && !t.removed(at-1) {
					return b, i, nil
				}
			}
		}
		off = b.Base
	}
	return nil, 0, nil
}

// rangeCount is the number and size of the live entries in a range of offsets. It is valid for
// times in [from, until).
type rangeCount struct {
	n, bytes    uint64
	from, until int64
	// The range [first, to) and its number of marks when it was counted, to detect a stale count.
	first, to, marks uint64
}

// countRange counts the live entries in [from, to) by examining each one.
func (ts *topicState) countRange(t *topic, from, to uint64, now int64) (c rangeCount, err error) {
	c.until = order.Never
	for off := from; off < to; {
		b, err := ts.blockFor(t, off)
		if err != nil {
			return c, err
		}
		if b == nil {
			break
		}
		if b.LastExpiry <= now {
			c.from = max(c.from, b.LastExpiry)
			off = b.End()
			continue
		}
		for off = max(off, b.Base); off < min(b.End(), to); off++ {
			switch at := b.Expiry(uint32(off - b.Base)); {
			case t.marked > 0 && t.removed(off):
			case at <= now:
				c.from = max(c.from, at)
			default:
				c.n++
				c.bytes += b.SizeOf(uint32(off - b.Base))
				c.until = min(c.until, at)
			}
		}
	}
	return c, nil
}

// length is the number of entries that exist at now.
func (ts *topicState) length(t *topic, now int64) (uint64, error) {
	return ts.liveBelow(t, t.next, now)
}

// liveBelow counts the entries below an offset that exist at now.
func (ts *topicState) liveBelow(t *topic, to uint64, now int64) (uint64, error) {
	off := t.first
	if t.expires && !t.mixed {
		b, i, err := ts.firstLive(t, nil, off, now, ts.Applying)
		if err != nil || b == nil {
			return 0, err
		}
		off = b.Base + uint64(i) // entries expire in order, so none after this one has expired
	}
	if !t.mixed {
		return max(to, off) - off - t.marksIn(off, to), nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	first := max(t.first, t.gone) >> store.ChunkShift
	n := uint64(0)
	for key := first; key<<store.ChunkShift < to; key++ {
		if to < min((key+1)<<store.ChunkShift, t.next) {
			c, err := ts.countRange(t, max(key<<store.ChunkShift, t.first, t.gone), to, now)
			return n + c.n, err
		}
		c, err := ts.countChunk(t, key, now)
		if err != nil {
			return 0, err
		}
		n += c
	}
	return n, nil
}

// countChunk counts the entries in a chunk of offsets that are live at now. Out-of-order expiry
// makes that a full scan, so the count is cached until one of them expires or is removed. countMu
// must be held.
func (ts *topicState) countChunk(t *topic, key uint64, now int64) (uint64, error) {
	from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next)
	c := t.cachedCount(key, now)
	if c.to < to {
		more, err := ts.countRange(t, c.to, to, now)
		if err != nil {
			return 0, err
		}
		c = rangeCount{n: c.n + more.n, bytes: c.bytes + more.bytes, from: max(c.from, more.from), until: min(c.until, more.until),
			first: from, to: to, marks: t.marksIn(from, to)}
		if t.counts == nil {
			t.counts = make(map[uint64]rangeCount)
		}
		if first := max(t.first, t.gone) >> store.ChunkShift; uint64(len(t.counts)) > t.next>>store.ChunkShift-first+1 {
			maps.DeleteFunc(t.counts, func(key uint64, _ rangeCount) bool { return key < first })
		}
		t.counts[key] = c
	}
	return c.n, nil
}

// cachedCount returns the cached count of a chunk if it holds at now, and otherwise that of an empty range at the chunk's start.
func (t *topic) cachedCount(key uint64, now int64) rangeCount {
	from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next)
	c := t.counts[key]
	if c.first != from || c.marks != t.marksIn(from, to) || now < c.from || now >= c.until {
		return rangeCount{until: order.Never, to: from}
	}
	return c
}

// offsetAfter returns the offset after the first n entries that are live at now. At least n must
// exist. It skips whole chunks by their counts and scans only the last one.
func (ts *topicState) offsetAfter(t *topic, n uint64, now int64) (off uint64, err error) {
	var b *block.Block
	var i uint32
	off = t.first
	if t.expires {
		if b, i, err = ts.firstLive(t, nil, off, now, true); err != nil || b == nil {
			return off, err
		}
		off = b.Base + uint64(i)
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	for {
		end := min((off>>store.ChunkShift+1)<<store.ChunkShift, t.next)
		live := end - off - t.marksIn(off, end)
		if t.mixed {
			if live, err = ts.countChunk(t, off>>store.ChunkShift, now); err != nil {
				return off, err
			}
		}
		if live >= n || end == t.next {
			break
		}
		n -= live
		off = end
	}
	if !t.mixed {
		for ; n > 0; off++ {
			if !t.removed(off) {
				n--
			}
		}
		return off, nil
	}
	key := off >> store.ChunkShift
	for range n {
		if b, i, err = ts.firstLive(t, b, off, now, false); err != nil || b == nil {
			return off, err
		}
		off = b.Base + uint64(i) + 1
	}
	// XADD with MAXLEN gets here on every call, so update the cached count to avoid a rescan.
	c := t.counts[key]
	c.n, c.first, c.marks = c.n-n, off, t.marksIn(off, c.to)
	t.counts[key] = c
	return off, nil
}

// removeEntry deletes a live entry as XDEL does, updating maxDeleted.
func (gs *groupState) removeEntry(t *topic, b *block.Block, i uint32) error {
	id := b.StreamOf(i)
	if proto.Less(t.maxDeleted, id) {
		t.maxDeleted = id
	}
	gs.NoteKey(t.name)
	return gs.remove(t, b, b.Base+uint64(i))
}

// remove marks an entry as removed. Whenever that adds a bitmap chunk, it also advances the start
// of the log past expired entries and frees their marks. Otherwise one expired entry that is never
// deleted would keep all later marks forever.
func (gs *groupState) remove(t *topic, b *block.Block, off uint64) error {
	chunks := len(t.marks)
	t.mark(off)
	t.noteDead(b)
	t.changed = gs.Index
	gs.DirtyBytes.Add(8)
	if len(t.marks) <= chunks {
		return nil
	}
	b, i, err := gs.Topics.firstLive(t, nil, 0, gs.Stamp.Cluster, true)
	if err != nil {
		return err
	}
	first := t.next
	if b != nil {
		first = b.Base + uint64(i)
	}
	t.removeBelow(min(first, gs.firstKept(t)))
	return nil
}

// noteDead schedules a block for deletion at the next checkpoint if all its entries are removed.
// The open block is checked when its Raft entry ends. A block that starts below topic.first is
// deleted when the floor passes it.
func (t *topic) noteDead(b *block.Block) {
	if b != t.open && b.Base >= t.first && t.allRemoved(b) {
		t.dead = append(t.dead, b.Base)
	}
}

// allRemoved reports whether every entry of a block was removed.
func (t *topic) allRemoved(b *block.Block) bool {
	from := max(b.Base, t.first)
	return b.End() <= from || t.marksIn(from, b.End()) == b.End()-from
}

// removedBlocks tells a checkpoint which of a topic's blocks have been removed.
type removedBlocks struct {
	first   uint64
	dead    []uint64
	rewound bool
}

// takeRemoved collects, for a checkpoint, the topics that may have blocks to delete.
func (ts *topicState) takeRemoved() map[uint64]removedBlocks {
	out := make(map[uint64]removedBlocks)
	for inc, t := range ts.byInc {
		if len(t.dead) > 0 || t.first > t.firstThen {
			ts.Packs.Loosen()
		}
		t.firstThen = t.first
		if len(t.dead) > 0 || t.first > t.floor.offset || t.rewound {
			out[inc] = removedBlocks{first: t.first, dead: t.dead, rewound: t.rewound}
			t.dead = nil
		}
	}
	return out
}

// removeIDs deletes the ID index rows of the stored blocks that start in [from, to).
func (ts *topicState) removeIDs(batch *pebble.Batch, inc, from, to uint64) error {
	it, err := ts.DB.NewIter(&pebble.IterOptions{LowerBound: ts.Key(store.RowBlock, inc, from), UpperBound: ts.Key(store.RowBlock, inc, to)})
	if err != nil {
		return fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	for it.First(); it.Valid(); it.Next() {
		base, _ := store.KeyPart(it.Key(), 1)
		v, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("engine: reading a block header: %w", err)
		}
		b, err := block.Parse(inc, base, v)
		if err != nil {
			return fmt.Errorf("engine: block header at offset %d: %w", base, err)
		}
		_ = batch.Delete(ts.Key(store.RowByStream, inc, b.Stream.Ms, b.Stream.Seq, base), nil)
	}
	return it.Error()
}

// encodeMarks puts the changed marks of a topic into a checkpoint.
func (ts *topicState) encodeMarks(batch *pebble.Batch, t *topic) {
	for _, key := range t.goneMarks {
		_ = batch.Delete(ts.Key(store.RowMarks, t.inc, key), nil) // writes to an in-memory batch cannot fail
	}
	t.goneMarks = nil
	for _, key := range order.SortedKeys(t.marks) {
		if c := t.marks[key]; c.dirty {
			c.dirty, c.stored = false, true
			ts.Packs.Loosen() // partly deleted blocks may make a pack worth compacting
			ts.Put(batch, c.appendRow(ts.RowBuf[:0]), store.RowMarks, t.inc, key)
		}
	}
}

func (ts *topicState) loadMarks(key, v []byte) error {
	inc, _ := store.KeyPart(key, 0)
	no, _ := store.KeyPart(key, 1)
	t := ts.byInc[inc]
	if t == nil {
		return fmt.Errorf("marks of unknown topic %d: %w", inc, proto.ErrMalformed)
	}
	c, err := parseMarks(v)
	if err != nil {
		return err
	}
	if t.marks == nil {
		t.marks = make(map[uint64]*markChunk)
	}
	t.marks[no] = c
	t.marked += c.n
	return nil
}
