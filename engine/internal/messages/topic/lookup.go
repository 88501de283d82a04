package topic

import (
	"cmp"
	"fmt"
	"sort"

	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// inMemory returns the in-memory block that contains off, or else the first one after off.
func (t *Topic) inMemory(off uint64) *block.Block {
	live := t.recent[t.head:]
	if n := len(live); n > 0 && off < live[n-1].End() {
		if off >= live[n-1].Base {
			return live[n-1]
		}
		return live[sort.Search(n, func(i int) bool { return live[i].End() > off })]
	}
	if t.openBlock != nil && off < t.openBlock.End() {
		return t.openBlock
	}
	return nil
}

// memoryBase is the first offset whose block is in memory.
func (t *Topic) memoryBase() uint64 {
	if t.head < len(t.recent) {
		return t.recent[t.head].Base
	}
	if t.openBlock != nil {
		return t.openBlock.Base
	}
	return t.next
}

// ReadAhead is the number of block headers fetched by one read of the store.
const ReadAhead = 32

// storedBlock returns the stored block that contains off, or else the first one after off and below bound, or nil. bound never exceeds the
// topic's next offset, so blocks that later log entries wrote before a crash stay invisible until they are replayed (invariant I6 in
// DESIGN.md).
func (ts *Set) storedBlock(t *Topic, off, bound uint64) (found *block.Block, err error) {
	defer ts.Store.RecoverCorruption(&err)
	off = max(off, t.floor.Offset)
	if ts.Store.SeeLaterRows {
		bound = 1<<64 - 1
	}
	if off >= bound {
		return nil, nil
	}
	if b := ts.Headers.get(t.Inc, off); b != nil {
		return b, nil
	}
	c := ts.Store.Cursor(ts.Store.Key(store.RowBlock, t.Inc, t.floor.Offset), ts.Store.Key(store.RowBlock, t.Inc, bound))
	defer c.Close(&err)
	above := ts.Store.Key(store.RowBlock, t.Inc, off+1)
	for ok, n := c.SeekLT(above) || c.SeekGE(above), 0; ok; ok = n < ReadAhead && c.Next() {
		b, err := ts.appliedHeader(&c)
		if err != nil {
			return nil, err
		}
		if b.End() > off {
			found, n = cmp.Or(found, b), n+1
			ts.Headers.put(b.Topic, b.Base, b, block.HeaderBytes(b))
		}
		if found != nil && found.Base < off {
			break // a retry or a claim: a scan asks for the start of a block
		}
		if found != nil && t.skipMarked(b.End()) > b.End()+ReadAhead {
			break // the next header may lie behind the tombstones of many deleted blocks
		}
	}
	return found, c.Err()
}

// HeaderAt decodes the block header at a cursor over store.RowBlock rows.
func HeaderAt(c *store.Cursor) (*block.Block, error) {
	b, err := block.Parse(c.Part(0), c.Part(1), c.Value())
	if err != nil && c.Err() == nil {
		err = fmt.Errorf("engine: block header of topic %d at offset %d: %w", c.Part(0), c.Part(1), err)
	}
	return b, err
}

// appliedHeader is HeaderAt, but fails if the block's log entry has not been applied.
func (ts *Set) appliedHeader(c *store.Cursor) (*block.Block, error) {
	ts.Store.RowsRead.Add(1)
	b, err := HeaderAt(c)
	if err == nil && !ts.Store.SeeLaterRows && b.Index > ts.Store.Index {
		return nil, fmt.Errorf("engine: block of entry %d in view of entry %d", b.Index, ts.Store.Index)
	}
	return b, err
}

// storedHeader reads the header of the block that starts at offset base, or returns nil if there is none.
func (ts *Set) storedHeader(topic, base uint64) (b *block.Block, err error) {
	_, err = ts.Store.Get(ts.Store.Key(store.RowBlock, topic, base), func(row []byte) (err error) {
		b, err = block.Parse(topic, base, row)
		return err
	})
	return b, err
}

// BlockFor returns the block that contains off, or else the first one after off, or nil at the end of the topic.
func (ts *Set) BlockFor(t *Topic, off uint64) (*block.Block, error) {
	if off >= t.next && !ts.Store.SeeLaterRows {
		return nil, nil
	}
	base := t.memoryBase()
	if off < base || ts.Store.SeeLaterRows && off >= t.next {
		b, err := ts.storedBlock(t, off, base)
		if b != nil || err != nil {
			return b, err
		}
	}
	return t.inMemory(off), nil
}

// AtHand reports whether BlockFor is likely to need no read.
func (ts *Set) AtHand(t *Topic, off uint64) bool {
	return off >= t.memoryBase() || ts.Headers.get(t.Inc, off) != nil
}

// FirstLive returns the block and in-block index of the first message at or after off that is live at now, or a nil block. hint is a
// block to try first. If advance is set, the topic records that all earlier messages are expired or removed; only Apply may set it,
// because its now is the entry's timestamp.
func (ts *Set) FirstLive(t *Topic, hint *block.Block, off uint64, now int64, advance bool) (*block.Block, uint32, error) {
	off = max(off, t.gone, t.first)
	dead := advance && off == max(t.gone, t.first) // true if every message below off has expired or was removed, so that Topic.Gone may advance
	if hint == nil {
		hint = t.front
	}
	for expired := 0; ; {
		off = t.skipMarked(off)
		if off >= t.next && !ts.Store.SeeLaterRows {
			break
		}
		b := hint
		if b == nil || off < b.Base || off >= b.End() {
			var err error
			if b, err = ts.BlockFor(t, off); err != nil {
				return nil, 0, err
			}
			if b == nil {
				break
			}
		}
		if b.LastExpiry <= now {
			expired++
		}
		if expired == ReadAhead && b.LastExpiry <= now && !t.expiresOutOfOrder {
			var err error
			if b, err = ts.lastExpired(t, b, now); err != nil {
				return nil, 0, err
			}
		}
		if b.LastExpiry > now {
			for i := uint32(max(off, b.Base) - b.Base); i < b.Count; i++ {
				if b.Expiry(i) > now && (t.marked == 0 || !t.Removed(b.Base+uint64(i))) {
					if dead {
						t.front = b
					}
					return b, i, nil
				}
			}
		}
		off = b.End()
		if b.LastExpiry <= now {
			off = t.spans.skip(off, now)
		}
		if dead && b != t.openBlock {
			t.gone = off
		}
	}
	return nil, 0, nil
}

// BlockAt returns the block of a message that is known to be stored.
func (ts *Set) BlockAt(t *Topic, hint *block.Block, off uint64) (*block.Block, uint32, error) {
	if hint != nil && off >= hint.Base && off < hint.End() {
		return hint, uint32(off - hint.Base), nil
	}
	b, err := ts.BlockFor(t, off)
	if err != nil {
		return nil, 0, err
	}
	if b == nil || off < b.Base {
		if b, err = ts.blockFromCopy(t, off); err != nil {
			return nil, 0, err
		}
	}
	return b, uint32(off - b.Base), nil
}

// ByID finds a message of the topic by its ID. It returns a nil block if the message is not stored.
func (ts *Set) ByID(t *Topic, id proto.MessageID) (*block.Block, uint32, error) {
	if id.Shard != ts.Store.Config.Shard || id.Kind == proto.KindDuplicate {
		return nil, 0, nil
	}
	if id.Kind == proto.KindDelayed {
		off, ok, err := ts.maturedOffset(t, id)
		if err != nil || !ok || t.Removed(off) {
			return nil, 0, err
		}
		b, err := ts.BlockFor(t, off)
		if err != nil || b == nil || off < b.Base || b.Refs == nil {
			return nil, 0, err
		}
		return b, uint32(off - b.Base), nil
	}
	if t.openBlock != nil && id.Index == t.openBlock.Index {
		i, ok := t.openBlock.ByPos(id.Pos)
		if !ok || t.Removed(t.openBlock.Base+uint64(i)) {
			return nil, 0, nil
		}
		return t.openBlock, i, nil
	}
	b, err := ts.blockOfID(t, id)
	if b == nil {
		return nil, 0, err
	}
	i, ok := b.ByPos(id.Pos)
	if !ok || t.Removed(b.Base+uint64(i)) {
		return nil, 0, nil
	}
	return b, i, nil
}

// FirstFromID returns the first entry that is live at now and whose ID is at least id, or a nil block.
func (ts *Set) FirstFromID(t *Topic, id proto.StreamID, now int64) (*block.Block, uint32, error) {
	off, err := ts.seekID(t, id)
	if err != nil {
		return nil, 0, err
	}
	var b *block.Block
	var i uint32
	for {
		if b, i, err = ts.FirstLive(t, b, off, now, false); b == nil || err != nil {
			return nil, 0, err
		}
		if !proto.Less(b.StreamOf(i), id) {
			return b, i, nil
		}
		off = b.Base + uint64(i) + 1
	}
}

// EntryAt returns the entry with that ID, or a nil block if it is not live at now.
func (ts *Set) EntryAt(t *Topic, id proto.StreamID, now int64) (*block.Block, uint32, error) {
	b, i, err := ts.FirstFromID(t, id, now)
	if err != nil || b == nil || b.StreamOf(i) != id {
		return nil, 0, err
	}
	return b, i, nil
}

// blockBefore returns the last block that begins below off.
func (ts *Set) blockBefore(t *Topic, off uint64) (b *block.Block, err error) {
	defer ts.Store.RecoverCorruption(&err)
	if t.openBlock != nil && t.openBlock.Base < off {
		return t.openBlock, nil
	}
	live := t.recent[t.head:]
	if k := sort.Search(len(live), func(i int) bool { return live[i].Base >= off }); k > 0 {
		return live[k-1], nil
	}
	end := ts.Store.Key(store.RowBlock, t.Inc, min(off, t.next))
	c := ts.Store.Cursor(ts.Store.Key(store.RowBlock, t.Inc, t.floor.Offset), end)
	defer c.Close(&err)
	if !c.SeekLT(end) {
		return nil, nil
	}
	return ts.appliedHeader(&c)
}

// LastLive returns the last entry below off that is live at now, or a nil block.
func (ts *Set) LastLive(t *Topic, hint *block.Block, off uint64, now int64) (*block.Block, uint32, error) {
	for off = t.skipMarkedBack(off); off > t.first; off = t.skipMarkedBack(off) {
		b := hint
		if b == nil || off <= b.Base || off > b.End() {
			var err error
			if b, err = ts.blockBefore(t, off); err != nil || b == nil {
				return nil, 0, err
			}
		}
		hint = nil
		if b.Count > 0 && b.LastExpiry <= now && !t.expiresOutOfOrder {
			break
		}
		if b.LastExpiry > now {
			for at := min(off, b.End()); at > b.Base; at-- {
				i := uint32(at - 1 - b.Base)
				if b.Expiry(i) > now && !t.Removed(at-1) {
					return b, i, nil
				}
			}
		}
		off = t.spans.skipBack(b.Base, now)
	}
	return nil, 0, nil
}

// NextOf returns the deployment's first message at or after off that is live at now, or a nil block.
func (ts *Set) NextOf(t *Topic, dep, off uint64, now int64) (found *block.Block, at uint32, err error) {
	defer ts.Store.RecoverCorruption(&err)
	off = max(off, t.gone, t.first)
	bound := t.next
	if t.openBlock != nil {
		bound = t.openBlock.Base
	}
	within := func(b *block.Block) (uint32, bool) {
		for i := uint32(max(off, b.Base) - b.Base); i < b.Count; {
			if b.Dep(i) != dep {
				i = b.DepEnd(i)
				continue
			}
			if b.Expiry(i) > now && !t.Removed(b.Base+uint64(i)) {
				return i, true
			}
			i++
		}
		return 0, false
	}
	if off < bound {
		c := ts.Store.Cursor(ts.Store.Key(store.RowPosting, t.Inc, dep), ts.Store.Key(store.RowPosting, t.Inc, dep, bound))
		defer c.Close(&err)
		expired := 0
		for ok := c.SeekLT(ts.Store.Key(store.RowPosting, t.Inc, dep, off+1)) || c.First(); ok; ok = c.Next() {
			base, r := c.Part(2), store.ReadRow(store.RowPosting, c.Value())
			r.Uvarint()
			last := int64(r.UpTo(1 << 61))
			if err := r.Err(); err != nil {
				return nil, 0, err
			}
			if last != 0 && last <= now {
				expired++
				if expired%ReadAhead != 0 || t.expiresOutOfOrder && t.spans.skip(base, now) == base {
					continue
				}
				b, i, err := ts.FirstLive(t, nil, base, now, false)
				if err != nil || b == nil {
					return nil, 0, err
				}
				return ts.NextOf(t, dep, b.Base+uint64(i), now)
			}
			b, err := ts.BlockFor(t, base)
			if err != nil {
				return nil, 0, err
			}
			if b == nil || b.Base != base {
				continue // the block has been deleted
			}
			if i, ok := within(b); ok {
				return b, i, nil
			}
		}
		if err := c.Err(); err != nil {
			return nil, 0, err
		}
	}
	if t.openBlock != nil && off < t.openBlock.End() {
		if i, ok := within(t.openBlock); ok {
			return t.openBlock, i, nil
		}
	}
	return nil, 0, nil
}

// maturedOffset returns a delayed message's offset in the topic, if it has become deliverable.
func (ts *Set) maturedOffset(t *Topic, id proto.MessageID) (off uint64, ok bool, err error) {
	if t.PurgedDelayed(id.Index, id.Pos) || id.Index > ts.Store.Index && !ts.Store.SeeLaterRows {
		return 0, false, nil
	}
	defer ts.Store.RecoverCorruption(&err)
	c := ts.Store.Cursor(ts.Store.Key(store.RowDelayedOffsets, t.Inc, id.Index), ts.Store.Key(store.RowDelayedOffsets, t.Inc, id.Index+1))
	defer c.Close(&err)
	// Scan backwards to the last row that is already applied. One log entry's delayed messages may become due in several later entries, and
	// rows of entries that are not replayed yet may survive from before a crash.
	for valid := c.SeekLT(ts.Store.Key(store.RowDelayedOffsets, t.Inc, id.Index, uint64(id.Pos)+1)); valid; valid = c.Prev() {
		pos := c.Part(2)
		index, base, count, err := ParseDelayedOffsets(c.Value())
		if err != nil {
			return 0, false, err
		}
		if uint64(id.Pos)-pos < count {
			return base + uint64(id.Pos) - pos, index <= ts.Store.Index || ts.Store.SeeLaterRows, nil
		}
	}
	return 0, false, nil
}

// ParseDelayedOffsets decodes a store.RowDelayedOffsets row: the index of the log entry in which delayed messages
// became deliverable, their first offset and their count.
func ParseDelayedOffsets(row []byte) (index, base, count uint64, err error) {
	r := store.ReadRow(store.RowDelayedOffsets, row)
	index, base, count = r.Uvarint(), r.Uvarint(), r.Uvarint()
	return index, base, count, r.Err()
}

// ResolveStart returns the cursor for a Start: the next offset to deliver, and the stream ID that precedes it.
func (ts *Set) ResolveStart(t *Topic, s *proto.Start) (uint64, proto.StreamID, error) {
	switch s.Kind {
	case proto.StartBeginning:
		return t.first, proto.StreamID{}, nil
	case proto.StartEnd:
		return t.next, t.lastID, nil
	case proto.StartID:
		next, err := ts.OffsetAfterID(t, s.ID)
		return next, s.ID, err
	}
	now := ts.Store.Stamp.Cluster
	b, i, err := ts.FirstLive(t, nil, 0, now, false)
	if err != nil {
		return 0, proto.StreamID{}, err
	}
	lo, hi := t.next, t.next
	if b != nil {
		lo = b.Base + uint64(i)
	}
	for lo < hi {
		mid := lo + (hi-lo)/2
		b, err := ts.BlockFor(t, mid)
		if err != nil {
			return 0, proto.StreamID{}, err
		}
		if b == nil || ts.Store.CorrectedWall(proto.Stamp{Cluster: b.Cluster, Wall: b.Wall}) >= s.Time {
			hi = mid
		} else {
			lo = max(mid+1, b.End())
		}
	}
	// Replicas reclaim expired blocks at different times, so skip to the first unexpired message.
	if b, i, err = ts.FirstLive(t, nil, lo, now, false); err != nil || b == nil {
		return t.next, t.lastID, err
	}
	return b.Base + uint64(i), proto.PrevID(b.StreamOf(i)), nil
}

// FirstID returns the ID of the first entry that exists at now, 0-0 without one.
func (ts *Set) FirstID(t *Topic, now int64) (proto.StreamID, error) {
	b, i, err := ts.FirstLive(t, nil, t.first, now, ts.Store.Applying)
	if b == nil {
		return proto.StreamID{}, err
	}
	return b.StreamOf(i), nil
}

// OffsetAfterID returns the offset of the first live entry with an ID above id, or the end of the log.
func (ts *Set) OffsetAfterID(t *Topic, id proto.StreamID) (uint64, error) {
	if !proto.Less(id, t.lastID) {
		return t.next, nil
	}
	b, i, err := ts.FirstFromID(t, proto.NextID(id), ts.Store.Stamp.Cluster)
	if b == nil {
		return t.next, err
	}
	return b.Base + uint64(i), nil
}

// StreamEntry returns message i of a block as a stream entry whose fields are still to be loaded.
func (ts *Set) StreamEntry(b *block.Block, i uint32) proto.StreamEntry {
	if ts.Store.Fork != nil {
		ts.Store.Fork.DependOn(b.Expiry(i))
	}
	s := proto.StreamEntry{ID: b.StreamOf(i)}
	proto.LocationOf(&s).Topic, proto.LocationOf(&s).Offset = b.Topic, b.Base+uint64(i)
	if b.Refs != nil {
		r := b.Ref(i)
		proto.LocationOf(&s).StagedIndex, proto.LocationOf(&s).StagedPos = r.Index, r.Pos+(i-r.From)
	}
	return s
}
