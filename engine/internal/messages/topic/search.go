package topic

import (
	"encoding/binary"
	"sort"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Message IDs and stream IDs rise with the offset, so a search of the block headers finds either.
// The index rows only say where to begin it: a missing or stale row costs time and changes no result.

// indexStride is the distance between the offsets whose blocks have index rows. With many topics
// most blocks have one message, and a row costs more than the rest of its publish.
const indexStride = 16

// Indexed reports whether a block has rows in the indexes by log index and by stream ID. Releases
// below feature level 5 need them for every block.
func Indexed(b *block.Block, level uint32) bool {
	return level < feature.Level5 || (b.End()-1)%indexStride < uint64(b.Count)
}

// putByIndex writes the row that finds an entry's new messages, before their block is split.
func (ts *Set) putByIndex(batch lsm.Batch, b *block.Block) {
	if Indexed(b, ts.Store.Level) {
		row := binary.AppendUvarint(ts.Store.RowBuf[:0], b.Base)
		ts.Store.Put(batch, row, store.RowByIndex, b.Topic, b.Index)
	}
}

func (ts *Set) putByStream(batch lsm.Batch, b *block.Block) {
	if Indexed(b, ts.Store.Level) {
		row := binary.AppendUvarint(ts.Store.RowBuf[:0], b.Index)
		ts.Store.Put(batch, row, store.RowByStream, b.Topic, b.Stream.Ms, b.Stream.Seq, b.Base)
	}
}

// blockOfID returns the only closed block that can hold a message that was not delayed, or nil.
func (ts *Set) blockOfID(t *Topic, id proto.MessageID) (*block.Block, error) {
	if id.Index > ts.Store.Index {
		return nil, nil
	}
	b, err := ts.search(t, func(b *block.Block) bool {
		// An entry's block of due delayed messages precedes its blocks of new ones.
		return b.Index > id.Index || b.Index == id.Index && b.Refs == nil && b.PosOf(0) > id.Pos
	}, store.RowByIndex, t.Inc, id.Index+1)
	if b == nil || b.Index != id.Index {
		return nil, err
	}
	return b, nil
}

// seekID returns the offset from which to scan for the first live entry whose ID is at least id.
// XSETID can leave dead blocks out of order, but any block that begins at or below id is a valid
// start: the live entries before it have lower IDs.
func (ts *Set) seekID(t *Topic, id proto.StreamID) (off uint64, err error) {
	beyond := func(b *block.Block) bool { return proto.Less(id, b.Stream) }
	b := t.openBlock
	if b == nil || b.Count == 0 || beyond(b) {
		b, err = ts.search(t, beyond, store.RowByStream, t.Inc, id.Ms, id.Seq, ^uint64(0))
		if b == nil {
			return t.first, err
		}
	}
	return b.Base + uint64(b.SearchID(id)), nil
}

// search returns the last closed block that is not beyond a target, or nil. Among the stored blocks
// it begins at the last index row below key, reads on for one stride, and then bisects.
func (ts *Set) search(t *Topic, beyond func(*block.Block) bool, kind byte, key ...uint64) (*block.Block, error) {
	cached := t.recent[t.head:]
	if k := sort.Search(len(cached), func(i int) bool { return beyond(cached[i]) }); k > 0 {
		return cached[k-1], nil
	}
	end := t.memoryBase()
	lo, hi := max(t.first, t.floor.Offset), end
	if lo >= hi {
		return nil, nil
	}
	probe, err := ts.indexedOffset(kind, key)
	if err != nil {
		return nil, err
	}
	var found *block.Block
	for steps := 0; lo < hi; steps++ {
		probe = max(probe, lo)
		if probe >= hi || steps > indexStride {
			probe = lo + (hi-lo)/2
		}
		switch b, err := ts.storedBlock(t, probe, end); {
		case err != nil:
			return nil, err
		case b == nil || b.Base >= hi:
			hi = probe
		case beyond(b):
			hi = min(probe, b.Base)
		default:
			found, lo = b, b.End()
		}
	}
	return found, nil
}

// indexedOffset returns the offset in a topic's last index row below key, or 0 if it has none.
func (ts *Set) indexedOffset(kind byte, key []uint64) (off uint64, err error) {
	defer ts.Store.RecoverCorruption(&err)
	end := ts.Store.Key(kind, key...)
	c := ts.Store.Cursor(ts.Store.Key(kind, key[0]), end)
	defer c.Close(&err)
	switch {
	case !c.SeekLT(end):
	case kind == store.RowByStream:
		off = c.Part(3)
	default:
		off, _ = binary.Uvarint(c.Value())
	}
	return off, nil
}

// lastExpired bisects a topic whose messages expire in order for its last closed block that has expired, as from has.
func (ts *Set) lastExpired(t *Topic, from *block.Block, now int64) (*block.Block, error) {
	for hi := t.next; from.End() < hi; {
		probe := from.End() + (hi-from.End())/2
		switch b, err := ts.BlockFor(t, probe); {
		case err != nil:
			return nil, err
		case b == nil || b == t.openBlock || b.LastExpiry > now:
			hi = probe
		default:
			from = b
		}
	}
	return from, nil
}
