package engine

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// removedRanges merges the incarnations of deleted topics into ranges that contain no live topic.
// Pebble handles a few long range deletions far better than the many short ones that FLUSHALL would
// cause.
func (ts *topicState) removedRanges() (ranges [][2]uint64) {
	if len(ts.removedTopics) == 0 {
		return nil
	}
	slices.Sort(ts.removedTopics)
	exist, last := order.SortedKeys(ts.byInc), -1
	for _, inc := range ts.removedTopics {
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
func (ts *topicState) removePurged(batch *pebble.Batch, t *topic) (removed bool) {
	if t.firstIndex <= t.stagedFrom {
		return false
	}
	t.stagedFrom = t.firstIndex
	for _, kind := range []byte{store.RowStaged, store.RowStagedIndex, store.RowPlace} {
		_ = batch.DeleteRange(ts.Key(kind, t.inc), ts.Key(kind, t.inc, t.firstIndex), nil)
	}
	return true
}

// removeBelow deletes the rows of a topic's blocks below f, after their messages were explicitly
// removed.
func (ts *topicState) removeBelow(batch *pebble.Batch, t *topic, f floor) error {
	old := t.floor
	if err := ts.removeBlocks(batch, t.inc, old, f, t.rewound); err != nil {
		return err
	}
	t.floor = f
	ts.Put(batch, f.appendRow(nil), store.RowFloor, t.inc)
	return nil
}

// removeBlocks removes the rows of all blocks of a topic between two floors.
func (ts *topicState) removeBlocks(batch *pebble.Batch, inc uint64, from, to floor, rewound bool) error {
	switch {
	case rewound:
		// IDs are out of order, so a range deletion could hit the rows of live blocks.
		if err := ts.removeIDs(batch, inc, from.offset, to.offset); err != nil {
			return err
		}
	case proto.Less(from.stream, to.stream):
		_ = batch.DeleteRange(ts.Key(store.RowByStream, inc, from.stream.Ms, from.stream.Seq), ts.Key(store.RowByStream, inc, to.stream.Ms, to.stream.Seq), nil)
	}
	_ = batch.DeleteRange(ts.Key(store.RowBlock, inc, from.offset), ts.Key(store.RowBlock, inc, to.offset), nil)
	_ = batch.DeleteRange(ts.Key(store.RowByIndex, inc, from.index), ts.Key(store.RowByIndex, inc, to.index), nil)
	return nil
}

// sweep adds to the checkpoint of s the deletion of every block whose messages have all expired or
// been removed, and returns the topics' new floors. Dead blocks at the head of a topic take one
// range deletion per row kind; others are deleted one by one. Delayed payloads are deleted with the
// last block that refers to them, or once their last reschedule or cancellation is resolved.
func sweep(sh *shardState, batch *pebble.Batch, s *store.State, removed map[uint64]removedBlocks, settled []delayKey) (floors map[uint64]floor, swept int64, err error) {
	defer sh.RecoverCorruption(&err)
	now := s.Stamp.Cluster
	upto := max(now/store.ExpiryUnit, sh.Swept)
	if upto == sh.Swept && len(removed) == 0 && len(settled) == 0 && len(sh.Delays.leaving) == 0 {
		return nil, sh.Swept, nil
	}
	// The base offsets of dead blocks.
	byTopic := make(map[uint64][]uint64)
	for inc, r := range removed {
		byTopic[inc] = r.dead
	}
	it, err := sh.DB.NewIter(&pebble.IterOptions{
		LowerBound: sh.Key(store.RowExpiry, uint64(sh.Swept)), UpperBound: sh.Key(store.RowExpiry, uint64(upto)+1)})
	if err != nil {
		return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
		}
		blocks, err := parseExpiry(v)
		if err != nil {
			return nil, 0, fmt.Errorf("engine: expiry row %x: %w", it.Key(), err)
		}
		for _, x := range blocks {
			byTopic[x.topic] = append(byTopic[x.topic], x.base)
			for _, d := range x.deps {
				_ = batch.Delete(sh.Key(store.RowPosting, x.topic, d, x.base), nil)
			}
		}
	}
	if err := it.Error(); err != nil {
		return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	floors = make(map[uint64]floor)
	gone := goneBlocks{floors: floors, dead: make(map[uint64]map[uint64]bool), staged: make(map[stagedEntry]bool), packs: make(map[uint64]bool)}
	for _, k := range settled {
		gone.staged[stagedEntry{k.topic, k.index}] = true
	}
	for _, of := range sh.Delays.leaving {
		for k := range of {
			gone.staged[stagedEntry{k.topic, k.index}] = true
		}
	}
	for _, inc := range order.SortedKeys(byTopic) {
		set := make(map[uint64]bool, len(byTopic[inc]))
		gone.dead[inc] = set
		for _, base := range byTopic[inc] {
			set[base] = true
		}
		sh.Mu.RLock()
		t := sh.Topics.byInc[inc]
		var old floor
		if t != nil {
			old = t.floor
		}
		deleted := slices.Contains(sh.Topics.removedTopics, inc) // deleted after s, so this checkpoint must still keep its blocks and packs consistent
		sh.Mu.RUnlock()
		if t == nil && !deleted {
			continue
		}
		f, err := sh.Topics.raiseFloor(inc, old, &gone, removed[inc].first, s)
		if err != nil {
			return nil, 0, err
		}
		if f != old {
			floors[inc] = f
			if err := sh.Topics.removeBlocks(batch, inc, old, f, removed[inc].rewound); err != nil {
				return nil, 0, err
			}
			sh.Put(batch, f.appendRow(nil), store.RowFloor, inc)
		}
		for _, base := range byTopic[inc] {
			if base < f.offset {
				continue
			}
			if err := sh.Topics.removeBlock(batch, inc, base, &gone); err != nil {
				return nil, 0, err
			}
		}
	}
	sh.Mu.Lock()
	sh.Packs.LoosenIn(gone.packs)
	sh.Mu.Unlock()
	if err := sh.Delays.dropStaged(batch, &gone, s); err != nil {
		return nil, 0, err
	}
	if err := sh.Delays.sweepStaged(batch, upto); err != nil {
		return nil, 0, err
	}
	if err := sh.Uploads.sweepLarge(batch, upto); err != nil {
		return nil, 0, err
	}
	if upto > sh.Swept {
		_ = batch.DeleteRange(sh.Key(store.RowExpiry, uint64(sh.Swept)), sh.Key(store.RowExpiry, uint64(upto)+1), nil)
	}
	sh.Put(batch, floor{offset: uint64(upto)}.appendRow(nil), store.RowFloor, 0)
	return floors, upto, nil
}

// goneBlocks are the blocks that a checkpoint deletes: those below the new floors, and the dead
// ones by topic and base offset.
type goneBlocks struct {
	floors map[uint64]floor
	dead   map[uint64]map[uint64]bool
	// staged are the delayed payloads that may now be unreferenced. The value is true if some of
	// their messages may have become due.
	staged map[stagedEntry]bool
	// packs are the packs that held the blocks' payloads.
	packs map[uint64]bool
}

func (g *goneBlocks) note(b *block.Block) {
	g.packs[b.At.Pack] = true
	for i := range b.Refs {
		g.staged[stagedEntry{b.Topic, b.Refs[i].Index}] = true
	}
}

// raiseFloor returns a topic's new floor: the start of the first stored block that is not dead and
// ends above first.
func (ts *topicState) raiseFloor(inc uint64, old floor, gone *goneBlocks, first uint64, s *store.State) (floor, error) {
	it, err := ts.DB.NewIter(&pebble.IterOptions{LowerBound: ts.Key(store.RowBlock, inc, old.offset), UpperBound: ts.Key(store.RowBlock, inc+1)})
	if err != nil {
		return old, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	f := old
	for it.First(); it.Valid(); it.Next() {
		base, _ := store.KeyPart(it.Key(), 1)
		v, err := it.ValueAndErr()
		if err != nil {
			return old, fmt.Errorf("engine: reading a block header: %w", err)
		}
		b, err := block.Parse(inc, base, v)
		if err != nil {
			return old, fmt.Errorf("engine: block header at offset %d: %w", base, err)
		}
		if !gone.dead[inc][base] && b.End() > first || b.Index > s.Index {
			if f == old {
				return old, nil
			}
			return floor{offset: base, index: b.Index, stream: b.Stream}, nil
		}
		gone.note(b)
		f = floor{offset: b.End(), index: b.Index + 1, stream: proto.NextID(b.StreamOf(b.Count - 1))}
	}
	return f, it.Error()
}

// removeBlock removes the rows of one block.
func (ts *topicState) removeBlock(batch *pebble.Batch, inc, base uint64, gone *goneBlocks) error {
	key := ts.Key(store.RowBlock, inc, base)
	v, closer, err := ts.DB.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("engine: reading a block header: %w", err)
	}
	b, err := block.Parse(inc, base, v)
	_ = closer.Close()
	if err != nil {
		return fmt.Errorf("engine: block header at offset %d: %w", base, err)
	}
	gone.note(b)
	_ = batch.Delete(key, nil)
	if b.Refs == nil {
		_ = batch.Delete(ts.Key(store.RowByIndex, inc, b.Index), nil)
	}
	_ = batch.Delete(ts.Key(store.RowByStream, inc, b.Stream.Ms, b.Stream.Seq, base), nil)
	return nil
}
