package engine

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
)

// This file is a topic's log as streams need it: entries found by their stream IDs, walked in both directions, and
// removed one by one. Blocks never change; what is removed is noted in marks, which are checkpointed state.
//
// Invariant I15: the IDs of the entries that exist rise with their offsets, and none is above the topic's last ID.
// IDs of removed entries may break the order after XSETID; a search that begins behind the first block whose first ID
// is not above the ID sought therefore still meets every entry that exists (the block of such an entry was written
// before any block with a lower first ID could be, since that one came when the entry existed).

// streamPart is a topic's state as a stream.
type streamPart struct {
	// marks are the removed entries from topic.first on, marked their number: all below that are removed.
	marks  map[uint64]*markChunk
	marked uint64
	// added is entries-added, maxDeleted the greatest ID that XDEL removed.
	added      uint64
	maxDeleted StreamID
	// changed is the raft index of the last change, for WATCH.
	changed uint64
	// expireAt is when the key expires in cluster time (0: never), expireWall the Unix time it was told.
	expireAt, expireWall int64
	// rewound is set once XSETID has moved the last ID back: then stream IDs of blocks may not rise.
	rewound bool
	// expires is set once a message with a retention was stored, mixed once one expires before an earlier one
	// does; topExpiry is the latest expiry so far.
	expires, mixed bool
	topExpiry      int64
	// counts are the entries that were counted, by chunks of offsets, while they are mixed; countMu guards them.
	counts map[uint64]rangeCount
	// catching is set while the head of a log that drops what is acknowledged was not looked at to its end.
	catching bool

	goneMarks []uint64 // stored rows of mark chunks that are empty now
	dead      []uint64 // bases of blocks that were removed entry by entry since the last checkpoint
	firstThen uint64   // topic.first as of the last checkpoint
}

// markChunk has a bit for each removed one of 4096 consecutive offsets.
type markChunk struct {
	bits          [(chunkMask + 1) / 64]uint64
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
	c := t.marks[off>>chunkShift]
	return c != nil && c.has(off&chunkMask)
}

// marksIn counts the marks from one offset up to another.
func (t *topic) marksIn(from, to uint64) uint64 {
	if t.marked == 0 || from >= to {
		return 0
	}
	n := uint64(0)
	count := func(key uint64, c *markChunk) {
		lo, hi := uint64(0), uint64(chunkMask+1)
		if key == from>>chunkShift {
			lo = from & chunkMask
		}
		if key == to>>chunkShift {
			hi = to & chunkMask
		}
		if lo == 0 && hi == chunkMask+1 {
			n += c.n
		} else if hi > lo {
			n += c.below(hi) - c.below(lo)
		}
	}
	first, last := from>>chunkShift, to>>chunkShift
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

// mark notes that an entry that was there is removed.
func (t *topic) mark(off uint64) {
	t.dirty = true
	t.recheckCopy(off)
	if off == t.first { // the log begins behind it, and behind what is marked there
		next := off + 1
		for t.removed(next) {
			next++
		}
		t.removeBelow(next)
		return
	}
	key, low := off>>chunkShift, off&chunkMask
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
	last := off >> chunkShift
	if t.marked > 0 {
		t.ownMarks(last)
		if last-t.first>>chunkShift > uint64(len(t.marks)) {
			for key, c := range t.marks {
				if key < last {
					drop(key, c)
				}
			}
			slices.Sort(t.goneMarks)
		} else {
			for key := t.first >> chunkShift; key < last; key++ {
				if c := t.marks[key]; c != nil {
					drop(key, c)
				}
			}
		}
		if c := t.marks[last]; c != nil {
			low := off & chunkMask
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
	b = append(b, rowVersion)
	for _, w := range c.bits {
		b = binary.AppendUvarint(b, w)
	}
	return b
}

func parseMarks(row []byte) (*markChunk, error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowMarks, v)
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

// append appends what a topic's row holds of it. The marks have rows of their own.
func (s *streamPart) append(b []byte) []byte {
	b = append(b, flags(s.rewound, s.expires, s.mixed, s.catching))
	b = binary.AppendUvarint(b, s.added)
	b = s.maxDeleted.append(b)
	b = binary.AppendUvarint(b, s.changed)
	b = codec.AppendVarint(b, s.expireAt)
	b = codec.AppendVarint(b, s.expireWall)
	return codec.AppendVarint(b, s.topExpiry)
}

func (r *reader) streamPart() streamPart {
	f := r.Flags(4)
	return streamPart{rewound: f&1 != 0, expires: f&2 != 0, mixed: f&4 != 0, catching: f&8 != 0, added: r.Uvarint(), maxDeleted: r.streamID(),
		changed: r.Uvarint(), expireAt: r.Varint(), expireWall: r.Varint(), topExpiry: r.Varint()}
}

// blockOf returns the topic's block of the entry being applied, into which n more records will come.
func (e *Engine) blockOf(t *topic, n int) *block {
	if t.open == nil {
		t.open = &block{topic: t.inc, base: t.next, index: e.index, cluster: e.stamp.Cluster, wall: e.stamp.Wall, data: e.entry, starts: make([]uint32, 0, n)}
		t.ranges = t.ranges[:0]
		e.open = append(e.open, t)
	}
	return t.open
}

// addID notes the ID of the message that was added last.
func (b *block) addID(id StreamID) {
	i := b.count - 1
	switch {
	case i == 0:
		b.stream = id
	case b.ids != nil:
		b.ids = append(b.ids, id)
	case id.Ms != b.stream.Ms || id.Seq-b.stream.Seq != uint64(i):
		for k := range i {
			b.ids = append(b.ids, StreamID{Ms: b.stream.Ms, Seq: b.stream.Seq + uint64(k)})
		}
		b.ids = append(b.ids, id)
	}
}

// noted keeps a topic's counters up with a message that was just added with that expiry.
func (t *topic) noted(expiry int64) {
	t.added++
	if expiry != never {
		t.expires = true
	}
	if expiry < t.topExpiry {
		t.mixed = true
	}
	t.topExpiry = max(t.topExpiry, expiry)
}

// place is the lowest index whose ID is not below id; entries before it that exist have lower ones.
func (b *block) place(id StreamID) uint32 {
	return uint32(sort.Search(int(b.count), func(i int) bool { return !b.streamOf(uint32(i)).less(id) }))
}

// seekID returns an offset from which a walk meets every entry that exists with an ID not below id, and few others.
func (e *Engine) seekID(t *topic, id StreamID) (uint64, error) {
	if t.open != nil && t.open.count > 0 && !id.less(t.open.stream) {
		return t.open.base + uint64(t.open.place(id)), nil
	}
	live := t.recent[t.head:]
	if k := sort.Search(len(live), func(i int) bool { return id.less(live[i].stream) }); k > 0 {
		return live[k-1].base + uint64(live[k-1].place(id)), nil
	}
	return e.seekStored(t, id)
}

func (e *Engine) seekStored(t *topic, id StreamID) (off uint64, err error) {
	defer e.damaged(&err)
	start := max(t.first, t.floor.offset)
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowByStream, t.inc), UpperBound: e.keys.key(rowByStream, t.inc+1)})
	if err != nil {
		return 0, fmt.Errorf("engine: reading the ID index: %w", err)
	}
	defer func() { _ = it.Close() }()
	key := e.keys.key(rowByStream, t.inc, id.Ms, id.Seq, ^uint64(0))
	for ok := it.SeekLT(key); ok; ok = it.Prev() {
		base, _ := keyPart(it.Key(), 3)
		v, err := it.ValueAndErr()
		if err != nil {
			return 0, fmt.Errorf("engine: reading the ID index: %w", err)
		}
		r := newReader(v)
		index := r.Uvarint()
		if err := r.Err(); err != nil {
			return 0, fmt.Errorf("engine: ID row %x: %w", it.Key(), err)
		}
		if !e.seeLaterRows && (index > e.index || e.applying && index == e.index) {
			continue // of an entry that is yet to be applied again
		}
		if base < start {
			return start, nil
		}
		b, err := e.blockFor(t, base)
		if err != nil {
			return 0, err
		}
		if b == nil || b.base != base {
			return max(base, start), nil // removed with its header
		}
		return max(base+uint64(b.place(id)), start), nil
	}
	if err := it.Error(); err != nil {
		return 0, fmt.Errorf("engine: reading the ID index: %w", err)
	}
	return start, nil
}

// from returns the first entry that exists at now with an ID not below id, a nil block without one.
func (e *Engine) from(t *topic, id StreamID, now int64) (*block, uint32, error) {
	off, err := e.seekID(t, id)
	if err != nil {
		return nil, 0, err
	}
	var b *block
	var i uint32
	for {
		if b, i, err = e.firstLive(t, b, off, now, false); b == nil || err != nil {
			return nil, 0, err
		}
		if !b.streamOf(i).less(id) {
			return b, i, nil
		}
		off = b.base + uint64(i) + 1
	}
}

// entry returns the entry with that ID, a nil block if none exists at now.
func (e *Engine) entryAt(t *topic, id StreamID, now int64) (*block, uint32, error) {
	b, i, err := e.from(t, id, now)
	if err != nil || b == nil || b.streamOf(i) != id {
		return nil, 0, err
	}
	return b, i, nil
}

// blockBefore returns the last block that begins below off.
func (e *Engine) blockBefore(t *topic, off uint64) (b *block, err error) {
	defer e.damaged(&err)
	if t.open != nil && t.open.base < off {
		return t.open, nil
	}
	live := t.recent[t.head:]
	if k := sort.Search(len(live), func(i int) bool { return live[i].base >= off }); k > 0 {
		return live[k-1], nil
	}
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowBlock, t.inc, t.floor.offset), UpperBound: e.keys.key(rowBlock, t.inc, min(off, t.next))})
	if err != nil {
		return nil, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	if !it.Last() {
		return nil, it.Error()
	}
	return e.headerAt(t, it)
}

// lastLive returns the last entry below off that exists at now, a nil block without one.
func (e *Engine) lastLive(t *topic, hint *block, off uint64, now int64) (*block, uint32, error) {
	for off > t.first {
		b := hint
		if b == nil || off <= b.base || off > b.end() {
			var err error
			if b, err = e.blockBefore(t, off); err != nil || b == nil {
				return nil, 0, err
			}
		}
		hint = nil
		if b.lastExpiry > now {
			for at := min(off, b.end()); at > b.base; at-- {
				i := uint32(at - 1 - b.base)
				if b.expiry(i) > now && !t.removed(at-1) {
					return b, i, nil
				}
			}
		}
		off = b.base
	}
	return nil, 0, nil
}

// rangeCount is how many entries of a range of offsets exist, and their size, from one time until another.
type rangeCount struct {
	n, bytes    uint64
	from, until int64
	// first, to and marks are what the range was then: where it began and ended, and how many of it were removed.
	first, to, marks uint64
}

// countRange looks at each entry from one offset up to another, which are the topic's.
func (e *Engine) countRange(t *topic, from, to uint64, now int64) (c rangeCount, err error) {
	c.until = never
	for off := from; off < to; {
		b, err := e.blockFor(t, off)
		if err != nil {
			return c, err
		}
		if b == nil {
			break
		}
		if b.lastExpiry <= now {
			c.from = max(c.from, b.lastExpiry)
			off = b.end()
			continue
		}
		for off = max(off, b.base); off < min(b.end(), to); off++ {
			switch at := b.expiry(uint32(off - b.base)); {
			case t.marked > 0 && t.removed(off):
			case at <= now:
				c.from = max(c.from, at)
			default:
				c.n++
				c.bytes += b.sizeOf(uint32(off - b.base))
				c.until = min(c.until, at)
			}
		}
	}
	return c, nil
}

// length is the number of entries that exist at now.
func (e *Engine) length(t *topic, now int64) (uint64, error) { return e.liveBelow(t, t.next, now) }

// liveBelow counts the entries below an offset that exist at now.
func (e *Engine) liveBelow(t *topic, to uint64, now int64) (uint64, error) {
	off := t.first
	if t.expires && !t.mixed {
		b, i, err := e.firstLive(t, nil, off, now, e.applying)
		if err != nil || b == nil {
			return 0, err
		}
		off = b.base + uint64(i) // what expires does so in order: behind one that lives all do
	}
	if !t.mixed {
		return max(to, off) - off - t.marksIn(off, to), nil
	}
	e.countMu.Lock()
	defer e.countMu.Unlock()
	first := max(t.first, t.gone) >> chunkShift
	n := uint64(0)
	for key := first; key<<chunkShift < to; key++ {
		if to < min((key+1)<<chunkShift, t.next) {
			c, err := e.countRange(t, max(key<<chunkShift, t.first, t.gone), to, now)
			return n + c.n, err
		}
		c, err := e.countChunk(t, key, now)
		if err != nil {
			return 0, err
		}
		n += c
	}
	return n, nil
}

// countChunk counts the entries of a chunk of offsets that exist at now. Where they do not expire in order each has to be looked at, so what
// was counted is kept until one of the chunk expires or is removed. countMu is held.
func (e *Engine) countChunk(t *topic, key uint64, now int64) (uint64, error) {
	from, to := max(key<<chunkShift, t.first, t.gone), min((key+1)<<chunkShift, t.next)
	c := t.cachedCount(key, now)
	if c.to < to {
		more, err := e.countRange(t, c.to, to, now)
		if err != nil {
			return 0, err
		}
		c = rangeCount{n: c.n + more.n, bytes: c.bytes + more.bytes, from: max(c.from, more.from), until: min(c.until, more.until),
			first: from, to: to, marks: t.marksIn(from, to)}
		if t.counts == nil {
			t.counts = make(map[uint64]rangeCount)
		}
		if first := max(t.first, t.gone) >> chunkShift; uint64(len(t.counts)) > t.next>>chunkShift-first+1 {
			maps.DeleteFunc(t.counts, func(key uint64, _ rangeCount) bool { return key < first })
		}
		t.counts[key] = c
	}
	return c.n, nil
}

// cachedCount returns the cached count of a chunk if it holds at now, and otherwise that of an empty range at the chunk's start.
func (t *topic) cachedCount(key uint64, now int64) rangeCount {
	from, to := max(key<<chunkShift, t.first, t.gone), min((key+1)<<chunkShift, t.next)
	c := t.counts[key]
	if c.first != from || c.marks != t.marksIn(from, to) || now < c.from || now >= c.until {
		return rangeCount{until: never, to: from}
	}
	return c
}

// offsetBehind returns the offset behind the first n entries that exist at now; there are that many. It looks at those of the last chunk
// alone.
func (e *Engine) offsetBehind(t *topic, n uint64, now int64) (off uint64, err error) {
	var b *block
	var i uint32
	off = t.first
	if t.expires {
		if b, i, err = e.firstLive(t, nil, off, now, true); err != nil || b == nil {
			return off, err
		}
		off = b.base + uint64(i)
	}
	e.countMu.Lock()
	defer e.countMu.Unlock()
	for {
		end := min((off>>chunkShift+1)<<chunkShift, t.next)
		live := end - off - t.marksIn(off, end)
		if t.mixed {
			if live, err = e.countChunk(t, off>>chunkShift, now); err != nil {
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
	key := off >> chunkShift
	for range n {
		if b, i, err = e.firstLive(t, b, off, now, false); err != nil || b == nil {
			return off, err
		}
		off = b.base + uint64(i) + 1
	}
	// XADD with MAXLEN comes here each time: what is behind need not be counted anew.
	c := t.counts[key]
	c.n, c.first, c.marks = c.n-n, off, t.marksIn(off, c.to)
	t.counts[key] = c
	return off, nil
}

// removeEntry removes an entry that exists.
func (e *Engine) removeEntry(t *topic, b *block, i uint32) error {
	id := b.streamOf(i)
	if t.maxDeleted.less(id) {
		t.maxDeleted = id
	}
	e.noteKey(t.name)
	return e.remove(t, b, b.base+uint64(i))
}

// remove marks an entry as removed. Whenever the marks have grown by a chunk, the log's beginning passes what has expired, and the
// marks before that end: they would else be kept for ever behind one entry that nobody removed.
func (e *Engine) remove(t *topic, b *block, off uint64) error {
	chunks := len(t.marks)
	t.mark(off)
	t.noteDead(b)
	t.changed = e.index
	e.dirtRough.Add(8)
	if len(t.marks) <= chunks {
		return nil
	}
	b, i, err := e.firstLive(t, nil, 0, e.stamp.Cluster, true)
	if err != nil {
		return err
	}
	first := t.next
	if b != nil {
		first = b.base + uint64(i)
	}
	t.removeBelow(min(first, e.firstKept(t)))
	return nil
}

// noteDead has the next checkpoint remove a block if nothing of it is left. One that is still growing is looked at
// when its entry is done; one that ends at the first entry or below goes with the floor.
func (t *topic) noteDead(b *block) {
	if b != t.open && b.base >= t.first && t.allRemoved(b) {
		t.dead = append(t.dead, b.base)
	}
}

// allRemoved reports whether every entry of a block was removed.
func (t *topic) allRemoved(b *block) bool {
	from := max(b.base, t.first)
	return b.end() <= from || t.marksIn(from, b.end()) == b.end()-from
}

// removedBlocks is what a checkpoint has to know of a topic whose entries were removed.
type removedBlocks struct {
	first   uint64
	dead    []uint64
	rewound bool
}

// takeRemoved gathers, for a checkpoint, the topics whose blocks may have to go.
func (e *Engine) takeRemoved() map[uint64]removedBlocks {
	out := make(map[uint64]removedBlocks)
	for inc, t := range e.byInc {
		if len(t.dead) > 0 || t.first > t.firstThen {
			e.packs.Loosen()
		}
		t.firstThen = t.first
		if len(t.dead) > 0 || t.first > t.floor.offset || t.rewound {
			out[inc] = removedBlocks{first: t.first, dead: t.dead, rewound: t.rewound}
			t.dead = nil
		}
	}
	return out
}

// removeIDs removes the ID rows of the stored blocks from one offset up to another.
func (e *Engine) removeIDs(batch *pebble.Batch, inc, from, to uint64) error {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowBlock, inc, from), UpperBound: e.keys.key(rowBlock, inc, to)})
	if err != nil {
		return fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	for it.First(); it.Valid(); it.Next() {
		base, _ := keyPart(it.Key(), 1)
		v, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("engine: reading a block header: %w", err)
		}
		b, err := parseBlock(inc, base, v)
		if err != nil {
			return fmt.Errorf("engine: block header at offset %d: %w", base, err)
		}
		_ = batch.Delete(e.keys.key(rowByStream, inc, b.stream.Ms, b.stream.Seq, base), nil)
	}
	return it.Error()
}

// encodeMarks puts the changed marks of a topic into a checkpoint.
func (e *Engine) encodeMarks(batch *pebble.Batch, t *topic) {
	for _, key := range t.goneMarks {
		_ = batch.Delete(e.keys.key(rowMarks, t.inc, key), nil) // a batch in memory takes everything
	}
	t.goneMarks = nil
	for _, key := range sortedKeys(t.marks) {
		if c := t.marks[key]; c.dirty {
			c.dirty, c.stored = false, true
			e.packs.Loosen() // blocks may be mostly dead without being wholly so
			e.put(batch, c.appendRow(e.rowBuf[:0]), rowMarks, t.inc, key)
		}
	}
}

func (e *Engine) loadMarks(key, v []byte) error {
	inc, _ := keyPart(key, 0)
	no, _ := keyPart(key, 1)
	t := e.byInc[inc]
	if t == nil {
		return fmt.Errorf("marks of unknown topic %d: %w", inc, errMalformed)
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
