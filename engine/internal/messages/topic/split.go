package topic

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/internal/codec"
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

// appendSplit appends the blocks in which an open block is stored.
func (ts *Set) appendSplit(blocks []*block.Block, b *block.Block) []*block.Block {
	if ts.Store.Level < feature.Level5 || !b.Own || b.Bytes <= splitBytes {
		return append(blocks, b)
	}
	return append(blocks, b.Split(splitBytes)...)
}
