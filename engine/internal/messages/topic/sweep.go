package topic

import (
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// removedRanges merges the numbers of deleted topics into ranges that contain no live topic. Pebble handles a few long range deletions far
// better than the many short ones that FLUSHALL would cause.
func (ts *Set) removedRanges() (ranges [][2]uint64) {
	if len(ts.RemovedTopics) == 0 {
		return nil
	}
	slices.Sort(ts.RemovedTopics)
	exist, last := order.SortedKeys(ts.ByInc), -1
	for _, inc := range ts.RemovedTopics {
		next, _ := slices.BinarySearch(exist, inc)
		if next != last {
			ranges = append(ranges, [2]uint64{inc})
			last = next
		}
		ranges[len(ranges)-1][1] = inc + 1
	}
	return ranges
}

// removePurged deletes the delayed messages that were published before the topic's last purge.
func (ts *Set) removePurged(batch lsm.Batch, t *Topic) (removed bool) {
	if t.firstIndex <= t.stagedFrom {
		return false
	}
	t.stagedFrom = t.firstIndex
	for _, kind := range []byte{store.RowStaged, store.RowStagedIndex, store.RowDelayedOffsets, store.RowReplaced, store.RowSettled} {
		_ = batch.DeleteRange(ts.Store.Key(kind, t.Inc), ts.Store.Key(kind, t.Inc, t.firstIndex), nil)
	}
	return true
}

// RemoveBlocks removes the rows of all blocks of a topic from position from up to position to, and records that as
// the start of its stored rows.
func (ts *Set) RemoveBlocks(batch lsm.Batch, inc uint64, from, to Floor, rewound bool) error {
	switch {
	case rewound:
		// IDs are out of order, so a range deletion could hit the rows of live blocks.
		if err := ts.removeIDs(batch, inc, from.Offset, to.Offset); err != nil {
			return err
		}
	case proto.Less(from.Stream, to.Stream):
		_ = batch.DeleteRange(ts.Store.Key(store.RowByStream, inc, from.Stream.Ms, from.Stream.Seq), ts.Store.Key(store.RowByStream, inc, to.Stream.Ms, to.Stream.Seq), nil)
	}
	_ = batch.DeleteRange(ts.Store.Key(store.RowBlock, inc, from.Offset), ts.Store.Key(store.RowBlock, inc, to.Offset), nil)
	_ = batch.DeleteRange(ts.Store.Key(store.RowByIndex, inc, from.Index), ts.Store.Key(store.RowByIndex, inc, to.Index), nil)
	ts.Store.Put(batch, to.AppendRow(nil), store.RowFloor, inc)
	return nil
}

// GoneBlocks lists the blocks that a checkpoint deletes. Floors has each topic's new first stored offset; all blocks below it are deleted.
// Dead has the other blocks without a live message, by topic and base offset.
type GoneBlocks struct {
	Floors map[uint64]Floor
	Dead   map[uint64]map[uint64]bool
	// Delayed lists the log entries whose delayed payloads may have lost their last reference. The value is true if some of the entry's
	// messages may have become due.
	Delayed map[DelayedEntry]bool
	// Packs are the payload files that held the blocks' payloads.
	Packs map[uint64]bool
}

func (g *GoneBlocks) note(b *block.Block) {
	g.Packs[b.At.Pack] = true
	for i := range b.Refs {
		g.Delayed[DelayedEntry{b.Topic, b.Refs[i].Index}] = true
	}
}

// RaiseFloor returns the position below which a checkpoint may delete all of a topic's rows: that of the first block that ends above offset
// first and is not listed in gone.
func (ts *Set) RaiseFloor(inc uint64, old Floor, gone *GoneBlocks, first uint64, s *store.State) (f Floor, err error) {
	c := ts.Store.Cursor(ts.Store.Key(store.RowBlock, inc, old.Offset), ts.Store.Key(store.RowBlock, inc+1))
	defer c.Close(&err)
	f = old
	for ok := c.First(); ok; ok = c.Next() {
		b, err := HeaderAt(&c)
		if err != nil {
			return old, err
		}
		if !gone.Dead[inc][b.Base] && b.End() > first || b.Index > s.Index {
			if f == old {
				return old, nil
			}
			return Floor{Offset: b.Base, Index: b.Index, Stream: b.Stream}, nil
		}
		gone.note(b)
		f = Floor{Offset: b.End(), Index: b.Index + 1, Stream: proto.NextID(b.StreamOf(b.Count - 1))}
	}
	return f, nil
}

// RemoveBlock removes the rows of one block.
func (ts *Set) RemoveBlock(batch lsm.Batch, inc, base uint64, gone *GoneBlocks) error {
	b, err := ts.storedHeader(inc, base)
	if b == nil {
		return err
	}
	gone.note(b)
	_ = batch.Delete(ts.Store.Key(store.RowBlock, inc, base), nil)
	if !Indexed(b, ts.Store.CurrentLevel()) {
		return nil // rows from a lower level go when the floor passes them
	}
	if b.Refs == nil {
		_ = batch.Delete(ts.Store.Key(store.RowByIndex, inc, b.Index), nil)
	}
	_ = batch.Delete(ts.Store.Key(store.RowByStream, inc, b.Stream.Ms, b.Stream.Seq, base), nil)
	return nil
}

// EachStored visits the stored blocks that have a payload of their own. The block is reused after each visit.
func (ts *Set) EachStored(visit func(b *block.Block) error) error {
	b := new(block.Block)
	return ts.Store.Scan(store.RowBlock, func(key, row []byte) error {
		topic, _ := store.KeyPart(key, 0)
		base, _ := store.KeyPart(key, 1)
		if err := b.Parse(topic, base, row); err != nil || b.At.Length == 0 {
			return err
		}
		return visit(b)
	})
}

// AliveIn counts the records of a block that this node needs: those of live messages, and of dead
// letters that are not copied yet. If n is not 0, dead marks the others, and is nil if there are none.
func (ts *Set) AliveIn(b *block.Block, now int64) (n uint32, dead []bool) {
	t := ts.ByInc[b.Topic]
	if t == nil || b.LastExpiry <= now && len(t.uncopied) == 0 || b.End() <= t.first {
		return 0, nil
	}
	if b.Uniform && b.LastExpiry > now && t.marked == 0 && b.Base >= t.first {
		return b.Count, nil
	}
	return t.aliveIn(b, now, t.uncopied)
}

// AliveIn counts the messages of a block that are neither expired nor removed. dead marks the others, and is nil if there are none.
func (t *Topic) AliveIn(b *block.Block, now int64) (n uint32, dead []bool) {
	return t.aliveIn(b, now, nil)
}

func (t *Topic) aliveIn(b *block.Block, now int64, unexpiring OffsetSet) (n uint32, dead []bool) {
	for i := range b.Count {
		if off := b.Base + uint64(i); (b.Expiry(i) > now || unexpiring.Has(off)) && !t.Removed(off) {
			n++
			continue
		}
		if dead == nil {
			dead = make([]bool, b.Count)
		}
		dead[i] = true
	}
	return n, dead
}

// AppendLiveRecords appends a payload with an empty record in place of each dead one.
func AppendLiveRecords(dst, payload []byte, dead []bool) []byte {
	if !slices.Contains(dead, true) {
		return append(dst, payload...)
	}
	r := proto.NewReader(payload)
	r.Byte()
	r.Uvarint()
	dst = append(dst, payload[:len(payload)-len(r.Rest)]...)
	for i := range dead {
		rest := r.Rest
		r.Bytes()
		if dead[i] {
			dst = append(dst, 0)
		} else {
			dst = append(dst, rest[:len(rest)-len(r.Rest)]...)
		}
	}
	return dst
}

// HasLiveRecords reports whether a payload has all records that dead does not mark. A replica that is further ahead may have dropped some.
func HasLiveRecords(payload []byte, dead []bool) bool {
	r := proto.NewReader(payload)
	r.Byte()
	for i := range r.Count(1) {
		if len(r.Bytes()) == 0 && (i >= len(dead) || !dead[i]) {
			return false
		}
	}
	return r.Err() == nil
}

// RemovedBlocks tells a checkpoint which of a topic's blocks have been removed.
type RemovedBlocks struct {
	First   uint64
	Dead    []uint64
	Rewound bool
}

// TakeRemoved collects, for a checkpoint, the topics that may have blocks to delete.
func (ts *Set) TakeRemoved() map[uint64]RemovedBlocks {
	out := make(map[uint64]RemovedBlocks)
	for inc, t := range ts.ByInc {
		if len(t.dead) > 0 || t.first > t.firstThen {
			ts.Store.Packs.Loosen()
		}
		t.firstThen = t.first
		if len(t.dead) > 0 || t.first > t.floor.Offset || t.rewound {
			out[inc] = RemovedBlocks{First: t.first, Dead: t.dead, Rewound: t.rewound}
			t.dead = nil
		}
	}
	return out
}

// removeIDs deletes the ID index rows of the stored blocks that start in [from, to).
func (ts *Set) removeIDs(batch lsm.Batch, inc, from, to uint64) error {
	return ts.EachHeader(inc, from, to, func(b *block.Block) error {
		return batch.Delete(ts.Store.Key(store.RowByStream, inc, b.Stream.Ms, b.Stream.Seq, b.Base), nil)
	})
}

// EachHeader visits a topic's stored blocks that start at offsets in [from, to).
func (ts *Set) EachHeader(inc, from, to uint64, visit func(b *block.Block) error) error {
	return ts.Store.ScanRange(ts.Store.Key(store.RowBlock, inc, from), ts.Store.Key(store.RowBlock, inc, to), func(key, row []byte) error {
		base, _ := store.KeyPart(key, 1)
		b, err := block.Parse(inc, base, row)
		if err != nil {
			return err
		}
		return visit(b)
	})
}

// SaveRemoved deletes the rows of deleted topics, and reports whether there were any.
func (ts *Set) SaveRemoved(batch lsm.Batch) bool {
	ranges := ts.removedRanges()
	for _, incs := range ranges {
		ts.Store.Packs.Loosen()
		for _, kind := range store.TopicRows {
			_ = batch.DeleteRange(ts.Store.Key(kind, incs[0]), ts.Store.Key(kind, incs[1]), nil)
		}
	}
	ts.RemovedTopics = nil
	return len(ranges) > 0
}

// AdvanceFloors records where each topic's stored rows begin after a checkpoint has become durable.
func (ts *Set) AdvanceFloors(floors map[uint64]Floor) {
	for inc, f := range floors {
		if t := ts.ByInc[inc]; t != nil {
			t.floor = f
			t.gone = max(t.gone, f.Offset)
		}
	}
}
