package topic

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto/origin"
)

// PutBlocks adds the headers and index rows of the entry's blocks to batch, and stores their payloads.
func (ts *Set) PutBlocks(batch lsm.Batch, entry []byte) ([]*block.Block, error) {
	if len(ts.Open) == 0 {
		return nil, nil
	}
	blocks := make([]*block.Block, 0, len(ts.Open))
	var entryBytes uint64
	for _, t := range ts.Open {
		entryBytes += t.openBlock.Bytes
	}
	for _, t := range ts.Open {
		first := len(blocks)
		ts.putByIndex(batch, t.openBlock)
		blocks = ts.appendSplit(blocks, t.openBlock)
		for _, b := range blocks[first:] {
			if err := ts.putBlock(batch, t, b, entry, entryBytes); err != nil {
				return nil, err
			}
			if b.Own { // do not buffer all the blocks of a large transaction
				if err := ts.Store.Packs.End(); err != nil {
					return nil, err
				}
			}
		}
	}
	ts.putExpiries(batch, blocks, false)
	return blocks, ts.Store.Packs.End()
}

// CloseBlocks adds the blocks that PutBlocks returned to the cache of recent entries.
func (ts *Set) CloseBlocks(entry []byte, blocks []*block.Block) {
	for _, t := range ts.Open {
		t.openBlock = nil
		if ts.ByInc[t.Inc] == t {
			ts.Store.NoteAppended(t.Name, t.appender)
		}
	}
	stay := blocks[:0]
	for _, b := range blocks {
		t := ts.ByInc[b.Topic]
		if t == nil {
			continue // the same entry deleted the topic
		}
		stay = append(stay, b)
		if t.marked > 0 {
			t.noteDead(b)
		}
	}
	if len(stay) > 0 {
		ts.cacheEntry(entry, stay)
	}
}

// putBlock stores the block that this log entry adds to a topic. It copies the payload to a payload file, or leaves it in its WAL segment,
// and writes the block's rows. Each row is written once, and holds the log entry's index or the payload's location.
func (ts *Set) putBlock(batch lsm.Batch, t *Topic, b *block.Block, entry []byte, entryBytes uint64) error {
	var ok bool
	if b.At, ok = ts.leaveInLog(t, b, entry, entryBytes); !ok {
		if err := ts.copyBlock(t, b, entry); err != nil {
			return err
		}
	}
	b.AddLive(ts.Store.Packs.Lifetimes(b.At), ts.Store.Stamp.Cluster, nil)
	ts.putHeader(batch, b)
	return nil
}

// copyBlock copies the payload of a topic's block for this log entry to a payload file.
func (ts *Set) copyBlock(t *Topic, b *block.Block, entry []byte) (err error) {
	b.At, err = ts.Store.Packs.Append(b.Topic, b.Base, int(b.Bytes), b.LastExpiry, func(dst []byte) []byte {
		dst = PayloadHead(dst, b.Count)
		from := len(dst)
		if b.Own {
			dst = append(dst, b.Data...)
		} else {
			for _, s := range t.ranges {
				dst = append(dst, entry[s.From:s.To]...)
			}
		}
		if n := len(dst) - from; n != int(b.Bytes) {
			panic(fmt.Sprintf("engine: block of %d bytes has %d", b.Bytes, n)) // unreachable: the header and the payload count the same bytes (invariant I4 of DESIGN.md)
		}
		return dst
	})
	return err
}

// putHeader writes a block's header and its index rows by stream ID and by deployment.
func (ts *Set) putHeader(batch lsm.Batch, b *block.Block) {
	ts.Store.RowBuf = b.AppendRow(ts.Store.RowBuf[:0])
	ts.Store.Put(batch, ts.Store.RowBuf, store.RowBlock, b.Topic, b.Base)
	if t := ts.ByInc[b.Topic]; t != nil {
		t.noteExpiry(b)
	}
	ts.putByStream(batch, b)
	ts.putPostings(batch, b, b.Deployments())
}

// putExpiries writes the expiry index rows of the entry's blocks, one row per second of expiry time (tick). A checkpoint uses them to find
// blocks whose last message has expired. matured is set for blocks of delayed messages that became due, to keep their row keys distinct
// from those of the entry's other blocks.
func (ts *Set) putExpiries(batch lsm.Batch, blocks []*block.Block, matured bool) {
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
		ts.Store.Put(batch, ticks[tick], store.RowExpiry, ExpiryKey(tick, ts.Store.Index, matured)...)
	}
}

// ExpiryKey returns the key parts of the row that lists an entry's blocks that expire at tick. Blocks of delayed messages that became due
// have a row of their own.
func ExpiryKey(tick, index uint64, matured bool) []uint64 {
	key := []uint64{tick, index, 0}
	if matured {
		key[2] = 1
	}
	return key
}

// Expiring is one block in an expiry index row. Deps lists the deployments whose index rows are deleted with the block.
type Expiring struct {
	Topic, Base uint64
	Deps        []uint64
}

// ParseExpiry decodes the blocks that an expiry row lists.
func ParseExpiry(row []byte) (blocks []Expiring, err error) {
	r := store.ReadRow(store.RowExpiry, row)
	for len(r.Rest) > 0 {
		x := Expiring{Topic: r.Uvarint(), Base: r.Uvarint()}
		for range r.Count(8) {
			x.Deps = append(x.Deps, r.Uint64())
		}
		blocks = append(blocks, x)
	}
	return blocks, r.Err()
}

const (
	// InLogBytes is the minimum size of the payloads that an entry leaves in the WAL. Smaller entries waste space on partly filled disk blocks, so
	// their payloads are copied next to each other instead.
	InLogBytes = 16 << 10
	// inLogSpread is the maximum ratio of the byte range that a payload spans in its entry to the payload's size. A read fetches the
	// whole range.
	inLogSpread = 4
	// inLogTable is the minimum ratio of a payload's size to the size of the table that lists its byte ranges.
	inLogTable = 64
)

// leaveInLog tries to leave the payload of the topic's block for this log entry in its WAL segment. It returns false if the payload must be
// copied. entryBytes is the size of all the entry's payloads.
func (ts *Set) leaveInLog(t *Topic, b *block.Block, entry []byte, entryBytes uint64) (at pack.Location, ok bool) {
	// Small payloads count together if they fill most of their entry, as with many topics.
	size := b.Bytes
	if entryBytes >= uint64(len(entry))/4*3 {
		size = entryBytes
	}
	if !ts.Store.Packs.Leaves(size) || b.Own {
		return pack.Location{}, false
	}
	from, to := t.ranges[0].From, t.ranges[len(t.ranges)-1].To
	if uint64(to-from) > inLogSpread*b.Bytes {
		return pack.Location{}, false
	}
	ts.Store.RowBuf = pack.AppendRanges(ts.Store.RowBuf[:0], t.ranges)
	if uint64(len(ts.Store.RowBuf)) > b.Bytes/inLogTable {
		return pack.Location{}, false
	}
	return ts.Store.Packs.Link(ts.Store.Index, entry[from:to], from, string(PayloadHead(nil, b.Count)), string(ts.Store.RowBuf), b.LastExpiry)
}

// ScheduleDrop schedules the deletion of the acknowledged messages at the head of the topic. The work starts at the end of this log entry,
// and later entries continue it until it is complete.
func (ts *Set) ScheduleDrop(t *Topic) {
	if t.Settings.DropAcknowledged {
		ts.SetDropping(t, true)
	}
}

// SetDropping records whether t has acknowledged messages left to drop, which later entries then continue with.
func (ts *Set) SetDropping(t *Topic, on bool) {
	if t.dropping == on {
		return
	}
	t.dropping, t.dirty = on, true
	if on {
		ts.Dropping[t.Inc] = true
	} else {
		delete(ts.Dropping, t.Inc)
	}
}

// blockOf returns the block that the current Raft entry adds to t, creating it with capacity for n records if needed.
func (ts *Set) blockOf(t *Topic, n int) *block.Block {
	if t.openBlock == nil {
		t.openBlock = &block.Block{Topic: t.Inc, Base: t.next, Index: ts.Store.Index, Cluster: ts.Store.Stamp.Cluster, Wall: ts.Store.Stamp.Wall, Data: ts.Store.Entry, Starts: make([]uint32, 0, n)}
		t.ranges = t.ranges[:0]
		if ts.detached {
			t.openBlock.Detach()
		}
		ts.Open, t.appender = append(ts.Open, t), ts.Store.Origin
	} else if t.appender != ts.Store.Origin {
		t.appender = origin.Command{}
	}
	return t.openBlock
}

// putPostings writes the rows that index a block by deployment.
func (ts *Set) putPostings(batch lsm.Batch, b *block.Block, deps []uint64) {
	last := uint64(0)
	if b.LastExpiry != order.Never {
		last = uint64(b.LastExpiry)
	}
	for _, d := range deps {
		row := append(ts.Store.RowBuf[:0], store.RowVersion)
		row = binary.AppendUvarint(row, b.Index)
		ts.Store.Put(batch, binary.AppendUvarint(row, last), store.RowPosting, b.Topic, d, b.Base)
	}
}
