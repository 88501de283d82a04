package topic

import (
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// A large transaction can add far more to a topic than a log entry holds. Its commands see one open
// block, as they did on the leader. That block is split when it is stored, because reads, repairs
// and caches handle a block's payload as a whole.

// splitBytes bounds the blocks that result from a split. It is part of the replicated behaviour.
const splitBytes = 512 << 10

// WithRecordsFrom runs commands that are encoded in buf instead of the log entry being applied.
func (ts *Set) WithRecordsFrom(buf []byte, apply func() error) error {
	for _, t := range ts.Open {
		t.openBlock.Detach()
	}
	entry := ts.Store.Entry
	ts.Store.Entry, ts.detached = buf, true
	defer func() { ts.Store.Entry, ts.detached = entry, false }()
	return apply()
}

// GrowOpen makes room for the open blocks to grow by a factor, which spares a large transaction
// the copies of repeated doubling.
func (ts *Set) GrowOpen(factor int) {
	for _, t := range ts.Open {
		if b := t.openBlock; b.Own {
			b.Data = codec.Grow(b.Data, min((factor-1)*len(b.Data), limits.TransactionRowBytesMax))
		}
	}
}

// appendOpen appends the blocks in which a topic's open block is stored, and writes the row that
// finds them by log index.
func (ts *Set) appendOpen(blocks []*block.Block, batch *pebble.Batch, t *Topic) []*block.Block {
	b := t.openBlock
	row := binary.AppendUvarint(ts.Store.RowBuf[:0], b.Base)
	if ts.Store.Level < feature.Level5 || !b.Own || b.Bytes <= splitBytes {
		ts.Store.Put(batch, row, store.RowByIndex, t.Inc, b.Index)
		return append(blocks, b)
	}
	_ = batch.Set(SplitKey(ts.Store, t.Inc, b.Index), binary.AppendUvarint(row, b.End()), nil)
	return append(blocks, b.Split(splitBytes)...)
}

// SplitKey returns the key of the row with the range of offsets of a split block. Unlike an
// ordinary block's row it is not deleted with a block, but when the topic's floor passes it.
func SplitKey(st *store.Store, topic, index uint64) []byte {
	return st.Key(store.RowByIndex, topic, index, 0)
}

// inSplitBlock is ByID for a message whose block was split.
func (ts *Set) inSplitBlock(t *Topic, id proto.MessageID) (*block.Block, uint32, error) {
	var lo, hi uint64
	_, err := ts.Store.Get(SplitKey(ts.Store, t.Inc, id.Index), func(row []byte) error {
		r := proto.NewReader(row)
		lo, hi = r.Uvarint(), r.Uvarint()
		return r.Err()
	})
	for err == nil && lo < hi {
		var b *block.Block
		mid := lo + (hi-lo)/2
		if b, err = ts.BlockFor(t, mid); b == nil || b.Base >= hi || id.Pos < b.PosOf(0) {
			hi = mid
		} else if i, ok := b.ByPos(id.Pos); ok && !t.Removed(b.Base+uint64(i)) {
			return b, i, nil
		} else {
			lo = b.End()
		}
	}
	return nil, 0, err
}
