package engine

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// writeEntry writes the blocks, delayed messages and upload parts of the entry, and adds the blocks to the cache of recent entries.
func (sh *shardState) writeEntry(entry []byte) error {
	if sh.beforeStore != nil {
		if err := sh.beforeStore(); err != nil {
			return err
		}
	}
	if sh.Dedup.newKeys.Len() >= sh.Dedup.newKeysMax {
		if err := sh.Dedup.spillKeys(); err != nil {
			return err
		}
	}
	if len(sh.Topics.open) == 0 && len(sh.Delays.staging) == 0 && len(sh.Uploads.newParts) == 0 && len(sh.Uploads.newLarge) == 0 {
		return nil
	}
	size := 128 * len(sh.Uploads.newParts)
	for _, t := range sh.Delays.staging {
		for i := range t.staged {
			size += int(t.staged[i].size) + 128
		}
	}
	for _, t := range sh.Topics.open {
		size += 512 + len(t.open.Retention)*4
	}
	batch := sh.DB.NewBatchWithSize(size)
	defer func() { _ = batch.Close() }()
	blocks, err := sh.Topics.putBlocks(batch, entry)
	if err != nil {
		return err
	}
	for _, t := range sh.Delays.staging {
		sh.Delays.putStaged(batch, t, entry)
		t.staged = t.staged[:0]
	}
	if err := sh.Uploads.putParts(batch); err != nil {
		return err
	}
	sh.Delays.staging, sh.Uploads.newLarge = sh.Delays.staging[:0], sh.Uploads.newLarge[:0]
	clear(sh.Uploads.newParts) // they reference the entry's buffer
	sh.Uploads.newParts = sh.Uploads.newParts[:0]
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("writing blocks: %w", err)
	}
	sh.Topics.closeBlocks(entry, blocks)
	return nil
}

// putBlocks adds the headers and index rows of the entry's blocks to batch, and stores their payloads.
func (ts *topicState) putBlocks(batch *pebble.Batch, entry []byte) ([]*block.Block, error) {
	if len(ts.open) == 0 {
		return nil, nil
	}
	blocks := make([]*block.Block, 0, len(ts.open))
	for _, t := range ts.open {
		if err := ts.putBlock(batch, t, entry); err != nil {
			return nil, err
		}
		blocks = append(blocks, t.open)
	}
	ts.putExpiries(batch, blocks, false)
	return blocks, ts.Packs.End()
}

// closeBlocks adds the blocks that putBlocks returned to the cache of recent entries.
func (ts *topicState) closeBlocks(entry []byte, blocks []*block.Block) {
	stay := blocks[:0]
	for _, t := range ts.open {
		b := t.open
		t.open = nil
		if ts.byInc[t.inc] != t {
			continue // the same entry deleted the topic
		}
		stay = append(stay, b)
		if t.marked > 0 {
			t.noteDead(b)
		}
		if ts.Effects != nil {
			ts.Effects.Appended = append(ts.Effects.Appended, t.name)
		}
	}
	if len(stay) > 0 {
		ts.cacheEntry(entry, stay)
	}
}

// putBlock copies the payload of a topic's open block to a pack, or leaves it in its WAL segment, and writes the block's rows. Each
// row is written once and holds the entry's index or the payload's location.
func (ts *topicState) putBlock(batch *pebble.Batch, t *topic, entry []byte) error {
	b := t.open
	var ok bool
	if b.At, ok = ts.leaveInLog(t, entry); !ok {
		if err := ts.copyBlock(t, entry); err != nil {
			return err
		}
	}
	b.AddLive(ts.Packs.Lifetimes(b.At), ts.Stamp.Cluster, nil)
	ts.Put(batch, binary.AppendUvarint(ts.RowBuf[:0], b.Base), store.RowByIndex, t.inc, b.Index)
	ts.putHeader(batch, b)
	return nil
}

// copyBlock copies the payload of a topic's open block to a pack.
func (ts *topicState) copyBlock(t *topic, entry []byte) (err error) {
	b := t.open
	b.At, err = ts.Packs.Append(b.Topic, b.Base, int(b.Bytes), b.LastExpiry, func(dst []byte) []byte {
		dst = payloadHead(dst, b.Count)
		from := len(dst)
		if b.Own {
			dst = append(dst, b.Data...)
		} else {
			for _, s := range t.ranges {
				dst = append(dst, entry[s.From:s.To]...)
			}
		}
		if n := len(dst) - from; n != int(b.Bytes) {
			panic(fmt.Sprintf("engine: block of %d bytes has %d", b.Bytes, n)) // I4: sizes were counted from the same bytes
		}
		return dst
	})
	return err
}

// putHeader writes a block's header and its index rows by stream ID and by deployment.
func (ts *topicState) putHeader(batch *pebble.Batch, b *block.Block) {
	ts.RowBuf = b.AppendRow(ts.RowBuf[:0])
	ts.Put(batch, ts.RowBuf, store.RowBlock, b.Topic, b.Base)
	ts.Put(batch, binary.AppendUvarint(ts.RowBuf[:0], b.Index), store.RowByStream, b.Topic, b.Stream.Ms, b.Stream.Seq, b.Base)
	ts.putPostings(batch, b, b.Deployments())
}

// putExpiries writes the expiry index rows of the entry's blocks, one row per tick. A checkpoint uses them to find blocks whose last
// message has expired. matured is set for reference blocks, to keep their row keys distinct from those of the entry's other blocks.
func (ts *topicState) putExpiries(batch *pebble.Batch, blocks []*block.Block, matured bool) {
	ticks := make(map[uint64][]byte)
	for _, b := range blocks {
		if b.LastExpiry == order.Never {
			continue
		}
		row := ticks[store.ExpiryTick(b.LastExpiry)]
		if row == nil {
			row = append(make([]byte, 0, 1+8*len(blocks)), store.RowVersion)
		}
		deps := b.Deployments()
		row = binary.AppendUvarint(row, b.Topic)
		row = binary.AppendUvarint(row, b.Base)
		row = binary.AppendUvarint(row, uint64(len(deps)))
		for _, d := range deps {
			row = binary.LittleEndian.AppendUint64(row, d)
		}
		ticks[store.ExpiryTick(b.LastExpiry)] = row
	}
	for _, tick := range order.SortedKeys(ticks) {
		ts.Put(batch, ticks[tick], store.RowExpiry, expiryKey(tick, ts.Index, matured)...)
	}
}

func expiryKey(tick, index uint64, matured bool) []uint64 {
	key := []uint64{tick, index, 0}
	if matured {
		key[2] = 1
	}
	return key
}

// expiring is one block in an expiry index row. deps lists the deployments whose posting rows are deleted with the block.
type expiring struct {
	topic, base uint64
	deps        []uint64
}

func parseExpiry(row []byte) (blocks []expiring, err error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowExpiry, v)
	}
	for len(r.Rest) > 0 {
		x := expiring{topic: r.Uvarint(), base: r.Uvarint()}
		for range r.Count(8) {
			x.deps = append(x.deps, r.Uint64())
		}
		blocks = append(blocks, x)
	}
	return blocks, r.Err()
}
