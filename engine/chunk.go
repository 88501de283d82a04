package engine

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// chunk holds a group's unacknowledged messages for one range of offsets. slots is sorted by offset and keeps freed slots until there
// are too many. slots and notes are nil while the chunk is evicted.
type chunk struct {
	key    uint64 // base >> group.shift
	base   uint64 // the first offset of the range
	slots  []lease
	notes  map[uint16]string // the last error text of each message that was released with one
	live   int
	who    uint64 // bit n%64 is set if consumer n may have entries in this chunk
	oldest int64  // lower bound on the delivery times of the pending entries; unknown if not positive

	lowest, highest proto.StreamID // bounds on the stream IDs of the entries

	residency
	dirty  bool // differs from its stored row
	stored bool // has a stored row
	// borrowed is set while the chunk of a fork shares its slots and notes with the source.
	borrowed bool
}

func (c *chunk) offset(l *lease) uint64 { return c.base + uint64(l.low) }

// endOf is the first offset after a chunk's range.
func (g *group) endOf(c *chunk) uint64 { return c.base + 1<<g.shift }

// firstID returns a lower bound on the ID of the chunk's first entry. If IDs increase with offsets, it exceeds all IDs of earlier
// chunks.
func (c *chunk) firstID() proto.StreamID {
	if c.evicted() {
		return c.lowest
	}
	return c.slots[0].stream
}

func (c *chunk) noteConsumer(num uint32) {
	if num != 0 {
		c.who |= 1 << (num & 63)
	}
}

// mayHold reports whether a consumer may have entries in the chunk. Consumer 0, the HTTP protocol, owns only its live leases.
func (c *chunk) mayHold(num uint32) bool {
	if c.evicted() {
		return c.summary.has(func(k entryClass) bool { return k.consumer == num && (num != 0 || k.kind == kindLeased) })
	}
	return num == 0 || c.who&(1<<(num&63)) != 0
}

func (c *chunk) setNote(low uint16, text string) {
	if text == "" {
		return
	}
	if c.notes == nil {
		c.notes = make(map[uint16]string)
	}
	c.notes[low] = text
}

// noteOf is group.noteOf for an entry of a resident chunk.
func (c *chunk) noteOf(l *lease) string {
	if !l.noted() {
		return ""
	}
	return c.notes[l.low]
}

func (c *chunk) noteBytes() int {
	n := 0
	for _, text := range c.notes {
		n += len(text)
	}
	return n
}

// cover extends the chunk's ID bounds to include id. If first is set, it resets them to id.
func (c *chunk) cover(id proto.StreamID, first bool) {
	if first || proto.Less(id, c.lowest) {
		c.lowest = id
	}
	if first || proto.Less(c.highest, id) {
		c.highest = id
	}
}

func (c *chunk) covers(id proto.StreamID) bool {
	return !proto.Less(id, c.lowest) && !proto.Less(c.highest, id)
}

// at returns the index of the slot for offset low, or the index at which to insert it.
func (c *chunk) at(low uint16) (int, bool) {
	s := c.slots
	if len(s) == 0 {
		return 0, false
	}
	// Fast path: slots are usually consecutive, so the index is the distance from the first slot.
	if i := int(low) - int(s[0].low); i >= 0 && i < len(s) && s[i].low == low {
		return i, true
	}
	if low > s[len(s)-1].low {
		return len(s), false
	}
	return slices.BinarySearchFunc(s, low, func(l lease, low uint16) int { return int(l.low) - int(low) })
}

func (c *chunk) find(low uint16) *lease {
	if i, ok := c.at(low); ok && c.slots[i].state != slotFree {
		return &c.slots[i]
	}
	return nil
}

// appendRow appends the stored form of a resident chunk as of now, or returns nil if the chunk is then empty. Expired entries are
// omitted and the others are written as if folded, so that replicas that cleaned up at different times write the same bytes.
func (c *chunk) appendRow(b []byte, g *group, now int64) []byte {
	n := 0
	more := false // whether any entry needs the optional fields
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		if v, ok := g.view(c.offset(l), l, now); ok {
			n++
			more = more || v.kept || l.base != 0 || l.dep != 0 || c.noteOf(&v) != ""
		}
	}
	if n == 0 {
		return nil
	}
	b = append(b, store.RowVersion, proto.Flags(more))
	b = binary.AppendUvarint(b, uint64(n))
	var low uint16
	var granted int64
	var epoch, ms uint64
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		v, ok := g.view(c.offset(l), l, now)
		if !ok {
			continue
		}
		l = &v
		b = binary.AppendUvarint(b, uint64(l.low-low))
		state := byte(l.state)
		if l.routed {
			state |= routedBit
		}
		if l.state == parked {
			state |= byte(l.why) << whyShift
		} else if l.coalesced {
			state |= coalescedBit
		}
		if l.handoffs == 0 && l.claims == 0 {
			b = append(b, state)
		} else {
			b = binary.AppendUvarint(binary.AppendUvarint(append(b, state|countsBit), uint64(l.handoffs)), uint64(l.claims))
		}
		b = binary.AppendUvarint(b, uint64(l.count))
		b = binary.AppendUvarint(b, uint64(l.consumer))
		b = codec.AppendVarint(b, int64(l.epoch-epoch))
		b = codec.AppendVarint(b, l.granted-granted)
		b = appendTime(b, l.deadline, l.granted)
		b = appendTime(b, l.expiry, l.granted)
		b = codec.AppendVarint(b, int64(l.stream.Ms-ms))
		b = binary.AppendUvarint(b, l.stream.Seq)
		if more {
			base := uint64(l.base) << 1
			if l.kept {
				base |= 1
			}
			b = binary.AppendUvarint(b, base)
			b = binary.AppendUvarint(b, l.dep)
			b = codec.AppendBytes(b, c.noteOf(l))
		}
		low, granted, epoch, ms = l.low, l.granted, l.epoch, l.stream.Ms
	}
	return b
}

// appendTime appends at as a difference from from. The value never has a special encoding.
func appendTime(b []byte, at, from int64) []byte {
	if at == order.Never {
		return append(b, 1)
	}
	// The lowest bit marks never, so the zigzag value is shifted left by one.
	d := at - from
	return binary.AppendUvarint(b, (uint64(d<<1)^uint64(d>>63))<<1)
}

func parseTime(r *proto.Reader, from int64) int64 {
	u := r.Uvarint()
	if u&1 != 0 {
		return order.Never
	}
	u >>= 1
	return from + (int64(u>>1) ^ -int64(u&1))
}

// The stored state byte has three bits for the state, three for the dead-letter reason, one that says handoff and claim counts follow,
// and one for a routed lease. In a released entry, the lowest bit of the reason marks a coalesced message.
const (
	coalescedBit = 1 << whyShift
	stateMask    = 0x07
	whyShift     = 3
	whyMask      = 0x38
	countsBit    = 0x40
	routedBit    = 0x80
)

// parseChunk reads the chunk of g with that key.
func parseChunk(g *group, key uint64, row []byte) (*chunk, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowChunk, v)
	}
	more := r.Flags(1) != 0
	n := r.Count(10)
	mask := uint64(1)<<g.shift - 1
	if uint64(n) > mask+1 {
		return nil, proto.ErrMalformed
	}
	c := &chunk{key: key, base: key << g.shift, slots: make([]lease, 0, n), stored: true}
	var prev lease
	for i := range n {
		d := r.UpTo(mask)
		if i > 0 && d == 0 || uint64(prev.low)+d > mask {
			return nil, proto.ErrMalformed
		}
		state := r.Byte()
		var handoffs, claims uint16
		if state&countsBit != 0 {
			handoffs, claims = uint16(r.UpTo(1<<16-1)), uint16(r.UpTo(1<<16-1))
		}
		l := lease{low: prev.low + uint16(d), state: leaseState(state & stateMask), why: proto.ParkReason(state & whyMask >> whyShift), routed: state&routedBit != 0, count: uint32(r.UpTo(1<<32 - 1)), consumer: uint32(r.UpTo(1<<32 - 1))}
		l.routed = l.routed && l.state == leased // older rows may have the bit set after XNACK
		l.handoffs, l.claims = handoffs, claims
		if l.state == released && state&whyMask == coalescedBit {
			l.coalesced, l.why = true, proto.ParkUnknown
		}
		l.epoch = prev.epoch + uint64(r.Varint())
		l.granted = prev.granted + r.Varint()
		l.deadline = parseTime(&r, l.granted)
		l.expiry = parseTime(&r, l.granted)
		l.stream = proto.StreamID{Ms: prev.stream.Ms + uint64(r.Varint()), Seq: r.Uvarint()}
		if more {
			base := r.UpTo(1<<33 - 1) // may exceed count in rows where count overflowed
			l.base, l.kept = uint32(base>>1), base&1 != 0
			l.dep = r.Uvarint()
			c.setNote(l.low, r.Text())
		}
		if r.Failed || state&countsBit != 0 && handoffs|claims == 0 || l.state == slotFree || l.state > parked ||
			l.why > proto.ParkReasonLast || l.why != proto.ParkUnknown && l.state != parked {
			return nil, proto.ErrMalformed
		}
		c.slots = append(c.slots, l)
		prev = l
	}
	c.live = n
	return c, r.Err()
}

// putChunk adds a resident chunk to the group without updating the group's entry counters.
func (g *group) putChunk(key uint64, c *chunk) {
	c.key, c.base, c.group, g.chunks[key] = key, key<<g.shift, g, c
	if n := len(g.order); n == 0 || g.order[n-1] < key {
		g.order = append(g.order, key)
	} else {
		i, _ := slices.BinarySearch(g.order, key)
		g.order = slices.Insert(g.order, i, key)
	}
	g.pager.link(c)
}

// deleteChunk removes a chunk. The next checkpoint deletes its row.
func (g *group) deleteChunk(c *chunk) {
	if c.stored {
		g.gone = append(g.gone, c.key)
	}
	if !c.evicted() {
		g.pager.unlink(c)
	}
	delete(g.chunks, c.key)
	g.lastChunk.Store(nil)
	if i, _ := slices.BinarySearch(g.order, c.key); i == 0 && len(g.order) > 64 {
		g.order = g.order[1:] // avoids copying: a large set usually shrinks from the front
	} else {
		g.order = slices.Delete(g.order, i, i+1)
	}
}

// chunkShift returns log2 of the chunk size at the current feature level.
func (gs *groupState) chunkShift() uint8 {
	if gs.Level < feature.Level3 {
		return store.ChunkShift
	}
	return gs.Config.PageShift
}

// setLevel changes the feature level and migrates every group's unacknowledged messages to that level's chunk size. The next
// checkpoint writes the new rows and the level in one batch. The limits of level 2 bound the work.
func (sh *shardState) setLevel(level uint32) {
	for _, g := range sh.Groups.groups {
		if g != nil {
			sh.Groups.fold(g) // leases that have already ended are handled by the old level's rules
		}
	}
	migrates := sh.Level < feature.Level3 && level >= feature.Level3
	accounts := sh.Level < feature.Level4 && level >= feature.Level4
	if sh.Level = level; migrates {
		sh.Keyspace.migrateKeys()
	}
	sh.NoteWall(sh.Stamp.Cluster)
	for _, g := range sh.Groups.groups {
		if g != nil && g.shift != sh.Groups.chunkShift() {
			sh.DirtyBytes.Add(int64(24 * g.live))
			g.rechunk(sh.Groups.chunkShift())
		}
		if g != nil && accounts {
			g.override.merged = true
			sh.Groups.audit(g).open()
		}
	}
}

// rechunk moves the entries into chunks of another size. Counters and heap items stay as they are.
func (g *group) rechunk(shift uint8) {
	old := slices.Collect(g.chunksIn(0, order.Endless))
	for _, c := range old {
		g.deleteChunk(g.pager.open(c))
	}
	g.shift, g.dirty = shift, true
	for _, from := range old {
		for _, l := range from.slots {
			if l.state == slotFree {
				continue
			}
			off, note := from.offset(&l), from.notes[l.low]
			c := g.chunk(off)
			if c == nil {
				c = &chunk{dirty: true}
				g.putChunk(off>>shift, c)
			}
			l.low = uint16(off - c.base)
			c.cover(l.stream, c.live == 0)
			c.noteConsumer(l.consumer)
			c.setNote(l.low, note)
			c.slots = append(c.slots, l)
			c.live++
			g.pager.charge(c)
		}
		from.slots = nil
	}
}

// addChunk adds a chunk loaded from the store to the group and updates its counters. The next rebuild adds the heap items.
func (g *group) addChunk(key uint64, c *chunk) error {
	g.putChunk(key, c)
	g.noteBytes += c.noteBytes() // the limit is not checked: the rows may include notes that have since expired
	g.live += c.live
	g.indexed += c.live
	g.crowd.held += c.live
	for i := range c.slots {
		l := &c.slots[i]
		c.cover(l.stream, i == 0)
		if !g.passed(c.offset(l), l.dep) {
			g.ahead++
		}
		if l.kept {
			g.keep(c.offset(l))
		}
		switch l.state {
		case leased:
			g.countInflight(1)
		case parked:
			g.countParked(1)
		}
		if l.state == settledAhead {
			g.settled++
		}
		if l.consumer != 0 {
			c.noteConsumer(l.consumer)
			if owner := g.byNum[l.consumer]; owner != nil {
				owner.pending++
			} else {
				return fmt.Errorf("an entry of unknown consumer %d: %w", l.consumer, proto.ErrMalformed)
			}
		}
	}
	return nil
}

// loadChunk adds a stored chunk to its group.
func (gs *groupState) loadChunk(key, v []byte) error {
	tinc, _ := store.KeyPart(key, 0)
	ginc, _ := store.KeyPart(key, 1)
	no, _ := store.KeyPart(key, 2)
	t := gs.Topics.ByInc[tinc]
	if t == nil || groupsOf(t).byInc[ginc] == nil {
		return fmt.Errorf("unsettled messages of unknown group %d: %w", ginc, proto.ErrMalformed)
	}
	c, err := parseChunk(groupsOf(t).byInc[ginc], no, v)
	if err != nil {
		return err
	}
	g := groupsOf(t).byInc[ginc]
	if err := g.addChunk(no, c); err != nil || gs.Level < feature.Level3 {
		return err
	}
	g.foldChunk(c, gs.Stamp.Cluster) // expired leases would count as live, and raise the pager's budget
	gs.pager.evictIfOver(c)
	return nil
}

// foldDirty folds the chunks that a checkpoint is about to write. Rows are written in folded form, and the loss counters in the
// group's row must agree with them.
func (g *group) foldDirty(now int64) {
	if !g.dirty || !g.accounts() || !g.expiring.Due(now) && !g.leaseEnds.Due(now) {
		return
	}
	for c := range g.chunksIn(0, order.Endless) {
		if c.dirty && !c.evicted() {
			g.foldChunk(c, now)
		}
	}
}

// encodeChunks puts the changed chunks of a group into a checkpoint.
func (gs *groupState) encodeChunks(batch *pebble.Batch, g *group) {
	for c := range g.chunksIn(0, order.Endless) {
		if !c.dirty {
			continue
		}
		c.dirty, c.saving = false, true
		gs.pager.saving = append(gs.pager.saving, c)
		row := c.unsaved
		if !c.evicted() {
			if row = c.appendRow(gs.RowBuf[:0], g, gs.Stamp.Cluster); row != nil {
				gs.RowBuf = row[:0]
			}
		}
		if row != nil {
			gs.Put(batch, row, store.RowChunk, g.topic.Inc, g.inc, c.key)
		} else if c.stored {
			_ = batch.Delete(gs.Key(store.RowChunk, g.topic.Inc, g.inc, c.key), nil)
		}
		c.stored = row != nil
	}
}

// appendChunks appends the canonical form of the group's unacknowledged messages for the state hash: each chunk's row as of now. From
// feature level 3 it appends the row's hash instead, which an evicted chunk keeps in its summary.
func (g *group) appendChunks(b []byte, now int64) []byte {
	var row []byte
	for c := range g.chunksIn(0, order.Endless) {
		switch s := c.summary; {
		case s != nil && s.expired(now):
			continue
		case s != nil && s.current(now):
			b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, c.key+1), s.hash)
			continue
		}
		if row = g.pager.open(c).appendRow(row[:0], g, now); len(row) == 0 {
			continue
		}
		if b = binary.AppendUvarint(b, c.key+1); *g.level >= feature.Level3 {
			b = binary.LittleEndian.AppendUint64(b, xxhash.Sum64(row))
		} else {
			b = codec.AppendBytes(b, row)
		}
	}
	return b
}
