package unacked

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

func (s *Set) rowKey(key uint64) []byte {
	return s.pager.store.Key(store.RowChunk, s.group.Topic.Inc, s.group.Inc, key)
}

// setExtras stores those of the message at a position.
func (c *contents) setExtras(position uint16, x *life.Extras) {
	c.setError(position, x.LastError)
	c.setError(firstError|position, x.FirstError)
	c.setSize(position, x.Size)
}

// AppendRow appends the stored form of a resident chunk as of now, or returns nil if it is then empty. The row shows
// each message folded, so replicas that fold at different times write the same bytes.
func (c *Chunk) AppendRow(b []byte, now int64) []byte {
	var coder life.Coder
	var v view
	n := 0
	for i := range c.slots {
		if m := v.of(c, &c.slots[i], now); m != nil {
			coder.Layout |= m.Layout(&v.extras)
			n++
		}
	}
	if n == 0 {
		return nil
	}
	b = binary.AppendUvarint(append(b, store.RowVersion, byte(coder.Layout)), uint64(n))
	for i := range c.slots {
		if m := v.of(c, &c.slots[i], now); m != nil {
			b = coder.Append(b, m, &v.extras)
		}
	}
	return b
}

// A view has room for one message of a row, so that only those which time has changed are copied.
type view struct {
	changed life.Message
	extras  life.Extras
}

// of returns Owner.View of a slot, or nil if the row omits it, and sets extras.
func (v *view) of(c *Chunk, slot *life.Message, now int64) *life.Message {
	m, there := slot, slot.Exists()
	if there && slot.EndsBy(now) {
		v.changed, there = c.set.group.Owner.View(c.offset(slot), slot, now)
		m = &v.changed
	}
	if !there {
		return nil
	}
	if c.errors != nil || c.sizes != nil {
		v.extras.LastError, v.extras.FirstError = c.errorsOf(m)
		v.extras.Size = c.sizeOf(m)
	}
	return m
}

// ParseChunk decodes the row of a chunk, without adding it to the set.
func (s *Set) ParseChunk(key uint64, row []byte) (*Chunk, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowChunk, v)
	}
	coder := life.Coder{Layout: life.Layout(r.Flags(life.LayoutBits))}
	n := r.Count(10)
	if uint64(n) > s.ChunkSize() {
		return nil, proto.ErrMalformed
	}
	c := &Chunk{set: s, key: key, base: key << s.shift, live: n, stored: true}
	c.slots = make([]life.Message, n)
	for i := range c.slots {
		m := &c.slots[i]
		x := coder.Read(&r, m, uint16(s.ChunkSize()-1))
		if r.Failed || i > 0 && m.Position() == c.slots[i-1].Position() {
			return nil, proto.ErrMalformed
		}
		c.setExtras(m.Position(), &x)
	}
	return c, r.Err()
}

// Load adds a stored chunk. RebuildTimers must follow the last.
func (s *Set) Load(key uint64, row []byte) error {
	c, err := s.ParseChunk(key, row)
	if err != nil {
		return err
	}
	if err := s.addChunk(key, c); err != nil || !s.pager.store.Rules().PagesChunks {
		return err
	}
	// Leases that have run out would otherwise count as live, and each live lease raises the budget.
	s.foldChunk(c, s.pager.store.Stamp.Cluster)
	s.pager.evictIfOver(c)
	return nil
}

// addChunk adds a chunk and counts its messages, but sets no timers.
func (s *Set) addChunk(key uint64, c *Chunk) error {
	s.putChunk(key, c)
	s.errorBytes += c.errorBytes() // beyond the limit too: the rows may include the texts of expired messages
	s.parkedBytes += c.parkedBytes()
	s.timers.expected += c.live
	for i := range c.slots {
		m := &c.slots[i]
		if m.Consumer() != 0 && !s.group.Consumers.Has(m.Consumer()) {
			return fmt.Errorf("an entry of unknown consumer %d: %w", m.Consumer(), proto.ErrMalformed)
		}
		s.count(m.Kind(), 1)
		s.group.Consumers.Count(m.Consumer(), 1)
		c.noteConsumer(m.Consumer())
		c.extendIDBounds(m.StreamID(), i == 0)
		s.mayHaveRedriven = s.mayHaveRedriven || m.Redriven() != life.NotRedriven
		if !s.group.Cursors.Passed(c.offset(m), m.Dep()) {
			s.ahead++
		}
		if m.Retained() {
			s.retain(c.offset(m))
		}
		if m.Unannounced() {
			s.notices.add(c, 1)
		}
	}
	return nil
}

// FoldDirty folds the chunks that Save will write. Their rows omit expired messages, so the counts of losses in the
// group's row must include them.
func (s *Set) FoldDirty(now int64) {
	if !s.MayEndBy(now) {
		return
	}
	for c := range s.Chunks() {
		if c.dirty && !c.Evicted() {
			s.foldChunk(c, now)
		}
	}
}

// SaveRemoved has a checkpoint delete the rows of deleted chunks. It must precede Save.
func (s *Set) SaveRemoved(batch lsm.Batch) {
	for _, key := range s.gone {
		_ = batch.Delete(s.rowKey(key), nil)
	}
	s.gone = nil
}

// Save adds the changed chunks to a checkpoint.
func (s *Set) Save(batch lsm.Batch) {
	st := s.pager.store
	for c := range s.Chunks() {
		if !c.dirty {
			continue
		}
		c.dirty, c.saving = false, true
		s.pager.saving = append(s.pager.saving, c)
		row := c.unsaved
		if !c.Evicted() {
			row = c.AppendRow(st.RowBuf[:0], st.Stamp.Cluster)
			if row != nil {
				st.RowBuf = row[:0]
			}
		}
		if row != nil {
			st.Put(batch, row, store.RowChunk, s.group.Topic.Inc, s.group.Inc, c.key)
		} else if c.stored {
			_ = batch.Delete(s.rowKey(c.key), nil)
		}
		c.stored = row != nil
	}
}

// AppendHash appends the set's canonical form for the state hash: each chunk's row as of now or, where chunks are
// paged, the row's hash, which an evicted chunk keeps in its summary.
func (s *Set) AppendHash(b []byte, now int64) []byte {
	var row []byte
	for c := range s.Chunks() {
		if c.Expired(now) {
			continue
		}
		if c.Summarized(now) {
			b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, c.key+1), c.summary.hash)
			continue
		}
		row = c.open().AppendRow(row[:0], now)
		switch {
		case len(row) == 0:
		case s.pager.store.Rules().PagesChunks:
			b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, c.key+1), xxhash.Sum64(row))
		default:
			b = codec.AppendBytes(binary.AppendUvarint(b, c.key+1), row)
		}
	}
	return b
}
