package engine

import (
	"errors"
	"fmt"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// inMemory returns the in-memory block that contains off, or else the first one after off.
func (t *topic) inMemory(off uint64) *block.Block {
	live := t.recent[t.head:]
	if n := len(live); n > 0 && off < live[n-1].End() {
		if off >= live[n-1].Base {
			return live[n-1]
		}
		return live[sort.Search(n, func(i int) bool { return live[i].End() > off })]
	}
	if t.open != nil && off < t.open.End() {
		return t.open
	}
	return nil
}

// memoryBase is the first offset whose block is in memory.
func (t *topic) memoryBase() uint64 {
	if t.head < len(t.recent) {
		return t.recent[t.head].Base
	}
	if t.open != nil {
		return t.open.Base
	}
	return t.next
}

// readAhead is the number of block headers fetched by one read of the store.
const readAhead = 32

// storedBlock returns the stored block that contains off, or else the first one after off and below bound, or nil. bound never exceeds the
// topic's next offset as of the current entry, which hides rows written by later entries before a crash (I6).
func (ts *topicState) storedBlock(t *topic, off, bound uint64) (found *block.Block, err error) {
	defer ts.RecoverCorruption(&err)
	off = max(off, t.floor.offset)
	if ts.SeeLaterRows {
		bound = 1<<64 - 1
	}
	if off >= bound {
		return nil, nil
	}
	if b := ts.headers.get(t.inc, off); b != nil {
		return b, nil
	}
	it, err := ts.DB.NewIter(&pebble.IterOptions{
		LowerBound: ts.Key(store.RowBlock, t.inc, t.floor.offset), UpperBound: ts.Key(store.RowBlock, t.inc, bound)})
	if err != nil {
		return nil, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	if it.SeekLT(ts.Key(store.RowBlock, t.inc, off+1)) {
		b, err := ts.headerAt(t, it)
		if err != nil {
			return nil, err
		}
		if b.End() > off {
			found = b
			ts.headers.put(b)
		}
	}
	if it.Error() == nil && found == nil && it.SeekGE(ts.Key(store.RowBlock, t.inc, off+1)) {
		if found, err = ts.headerAt(t, it); err != nil {
			return nil, err
		}
		ts.headers.put(found)
	}
	for n := 1; found != nil && n < readAhead && it.Next(); n++ {
		b, err := ts.headerAt(t, it)
		if err != nil {
			return nil, err
		}
		ts.headers.put(b)
	}
	if err := it.Error(); err != nil {
		return nil, fmt.Errorf("engine: reading block headers of topic %q: %w", t.name, err)
	}
	return found, nil
}

func (ts *topicState) headerAt(t *topic, it *pebble.Iterator) (*block.Block, error) {
	base, _ := store.KeyPart(it.Key(), 1)
	v, err := it.ValueAndErr()
	if err != nil {
		return nil, fmt.Errorf("engine: reading a block header of topic %q: %w", t.name, err)
	}
	b, err := block.Parse(t.inc, base, v)
	if err != nil {
		return nil, fmt.Errorf("engine: block header of topic %q at offset %d: %w", t.name, base, err)
	}
	if !ts.SeeLaterRows && b.Index > ts.Index {
		return nil, fmt.Errorf("engine: block of entry %d in view of entry %d", b.Index, ts.Index)
	}
	return b, nil
}

// blockFor returns the block that contains off, or else the first one after off, or nil at the end of the topic.
func (ts *topicState) blockFor(t *topic, off uint64) (*block.Block, error) {
	if off >= t.next && !ts.SeeLaterRows {
		return nil, nil
	}
	base := t.memoryBase()
	if off < base || ts.SeeLaterRows && off >= t.next {
		b, err := ts.storedBlock(t, off, base)
		if b != nil || err != nil {
			return b, err
		}
	}
	return t.inMemory(off), nil
}

// firstLive returns the block and in-block index of the first message at or after off that is live at now, or a nil block. hint is a
// block to try first. If advance is set, the topic records that all earlier messages are expired or removed; only Apply may set it,
// because its now is the entry's timestamp.
func (ts *topicState) firstLive(t *topic, hint *block.Block, off uint64, now int64, advance bool) (*block.Block, uint32, error) {
	off = max(off, t.gone, t.first)
	dead := advance && off == max(t.gone, t.first) // everything below off has expired or was removed
	if hint == nil {
		hint = t.front
	}
	for off < t.next || ts.SeeLaterRows {
		b := hint
		if b == nil || off < b.Base || off >= b.End() {
			var err error
			if b, err = ts.blockFor(t, off); err != nil {
				return nil, 0, err
			}
			if b == nil {
				break
			}
		}
		if b.LastExpiry > now {
			for i := uint32(max(off, b.Base) - b.Base); i < b.Count; i++ {
				if b.Expiry(i) > now && (t.marked == 0 || !t.removed(b.Base+uint64(i))) {
					if dead {
						t.front = b
					}
					return b, i, nil
				}
			}
		}
		if dead && b != t.open {
			t.gone = b.End()
		}
		off = b.End()
	}
	return nil, 0, nil
}

// blockAt returns the block of a message that is known to be stored.
func (ts *topicState) blockAt(t *topic, hint *block.Block, off uint64) (*block.Block, uint32, error) {
	if hint != nil && off >= hint.Base && off < hint.End() {
		return hint, uint32(off - hint.Base), nil
	}
	b, err := ts.blockFor(t, off)
	if err != nil {
		return nil, 0, err
	}
	if b == nil || off < b.Base {
		if b, err = ts.keptBlock(t, off); err != nil {
			return nil, 0, err
		}
	}
	return b, uint32(off - b.Base), nil
}

// byID finds a message of the topic by its ID. It returns a nil block if the message is not stored.
func (ts *topicState) byID(t *topic, id proto.MessageID) (*block.Block, uint32, error) {
	if id.Shard != ts.Config.Shard || id.Kind == proto.KindDuplicate {
		return nil, 0, nil
	}
	if id.Kind == proto.KindDelayed {
		off, ok, err := ts.maturedOffset(t, id)
		if err != nil || !ok || t.removed(off) {
			return nil, 0, err
		}
		b, err := ts.blockFor(t, off)
		if err != nil || b == nil || off < b.Base || b.Refs == nil {
			return nil, 0, err
		}
		return b, uint32(off - b.Base), nil
	}
	if t.open != nil && id.Index == t.open.Index {
		i, ok := t.open.ByPos(id.Pos)
		if !ok || t.removed(t.open.Base+uint64(i)) {
			return nil, 0, nil
		}
		return t.open, i, nil
	}
	// Rows of this and later entries may survive from before a crash. They must stay invisible until they are replayed.
	if id.Index >= ts.Index && !ts.SeeLaterRows && (ts.Applying || id.Index > ts.Index) {
		return nil, 0, nil
	}
	live := t.recent[t.head:]
	var b *block.Block
	if n := len(live); n > 0 && id.Index >= live[0].Index {
		k := sort.Search(n, func(i int) bool { return live[i].Index >= id.Index })
		if k < n && live[k].Refs != nil {
			k++ // an entry's reference block precedes its block of new messages
		}
		if k == n || live[k].Index != id.Index {
			if !ts.SeeLaterRows {
				return nil, 0, nil
			}
		} else {
			b = live[k]
		}
	}
	if b == nil {
		v, closer, err := ts.DB.Get(ts.Key(store.RowByIndex, t.inc, id.Index))
		if errors.Is(err, pebble.ErrNotFound) {
			return nil, 0, nil
		}
		if err != nil {
			return nil, 0, fmt.Errorf("engine: reading the index row of entry %d: %w", id.Index, err)
		}
		r := proto.NewReader(v)
		base := r.Uvarint()
		bad := r.Err()
		_ = closer.Close()
		if bad != nil {
			return nil, 0, fmt.Errorf("engine: index row of entry %d: %w", id.Index, bad)
		}
		if b, err = ts.blockFor(t, base); err != nil {
			return nil, 0, err
		}
		if b == nil || b.Base != base {
			return nil, 0, nil // the block expired, and a checkpoint has deleted its header
		}
	}
	i, ok := b.ByPos(id.Pos)
	if !ok || t.removed(b.Base+uint64(i)) {
		return nil, 0, nil
	}
	return b, i, nil
}
