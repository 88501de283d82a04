package group

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// Chunk holds a group's unacknowledged messages for one range of offsets. Slots has one element per message, sorted by offset; a removed
// message leaves an unused element until the slice is compacted. Slots and notes are nil while the chunk is paged out to the store
// (evicted).
type Chunk struct {
	key          uint64 // the chunk's number in its group: Base >> Group.shift
	Base         uint64 // the first offset of the range
	slots        []Lease
	notes        map[uint16]string // the error texts of the messages that were released with one: see firstNote
	sizes        map[uint16]uint32 // the size of each unfinished message that was parked undelivered
	live         int
	unannounced  int    // the dead letters that wait for their notice
	consumerBits uint64 // a filter: bit n%64 is set if consumer number n may own messages in this chunk
	oldest       int64  // lower bound on the last delivery times of the chunk's pending messages; unknown if not positive
	idleRankMin  int64  // lower bound on their Lease.idleRank; unknown if 0

	lowest, highest proto.StreamID // lower and upper bound on the stream IDs of the chunk's messages

	residency
	dirty  bool // the chunk differs from its stored row
	stored bool // has a stored row
	// borrowed is set while a script's private copy of a group shares this chunk's entries and error texts with the original.
	borrowed bool
}

func (c *Chunk) offset(l *Lease) uint64 { return c.Base + uint64(l.low) }

// EndOf is the first offset after a chunk's range.
func (g *Group) EndOf(c *Chunk) uint64 { return c.Base + 1<<g.shift }

// firstID returns a lower bound on the stream ID of the chunk's first message. If IDs increase with offsets, the bound exceeds all IDs in
// earlier chunks.
func (c *Chunk) firstID() proto.StreamID {
	if c.Evicted() {
		return c.lowest
	}
	return c.slots[0].streamID
}

func (c *Chunk) noteConsumer(num uint32) {
	if num != 0 {
		c.consumerBits |= 1 << (num & 63)
	}
}

// mayHold reports whether a consumer may own unacknowledged messages in the chunk. Consumer 0 stands for all HTTP clients, and owns a
// message only while its lease is live.
func (c *Chunk) mayHold(num uint32) bool {
	if c.Evicted() {
		return c.Summary.has(func(k entryClass) bool { return k.consumer == num && (num != 0 || k.kind == KindLeased) })
	}
	return num == 0 || c.consumerBits&(1<<(num&63)) != 0
}

func (c *Chunk) setNote(low uint16, text string) {
	if text == "" {
		return
	}
	if c.notes == nil {
		c.notes = make(map[uint16]string)
	}
	c.notes[low] = text
}

// noteOf returns the error text recorded at a message's last release, if any. The chunk must be in memory.
func (c *Chunk) noteOf(l *Lease) string {
	if !l.errorIsCurrent() {
		return ""
	}
	return c.notes[l.low]
}

func (c *Chunk) noteBytes() int {
	n := 0
	for _, text := range c.notes {
		n += len(text)
	}
	return n
}

// extendIDBounds extends the chunk's ID bounds to include id. If first is set, it resets them to id.
func (c *Chunk) extendIDBounds(id proto.StreamID, first bool) {
	if first || proto.Less(id, c.lowest) {
		c.lowest = id
	}
	if first || proto.Less(c.highest, id) {
		c.highest = id
	}
}

// Covers reports whether id lies within the chunk's ID bounds, so that the chunk may have its entry.
func (c *Chunk) Covers(id proto.StreamID) bool {
	return !proto.Less(id, c.lowest) && !proto.Less(c.highest, id)
}

// at returns the index in c.Slots of the entry at chunk-relative offset low, or the index at which to insert it.
func (c *Chunk) at(low uint16) (int, bool) {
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
	return slices.BinarySearchFunc(s, low, func(l Lease, low uint16) int { return int(l.low) - int(low) })
}

func (c *Chunk) find(low uint16) *Lease {
	if i, ok := c.at(low); ok && c.slots[i].state != slotFree {
		return &c.slots[i]
	}
	return nil
}

// AppendRow appends the stored form of a chunk that is in memory, as of now, or returns nil if the chunk is then empty. Expired messages
// are omitted and ended leases are written as ended, so that replicas that processed those expiries at different times write the same
// bytes.
func (c *Chunk) AppendRow(b []byte, g *Group, now int64) []byte {
	n := 0
	more := false // whether any message in the chunk needs the row's optional fields
	sized, promised, marked := false, false, false
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		if v, ok := g.View(c.offset(l), l, now); ok {
			n++
			more = more || v.retained || l.exempt != 0 || l.dep != 0 || c.noteOf(&v) != ""
			sized, promised = sized || c.sizeOf(&v) > 0, promised || v.deleteBy != 0
			marked = marked || v.jobMarks() != 0 || g.firstErrorIn(c, &v) != ""
		}
	}
	if n == 0 {
		return nil
	}
	b = append(b, store.RowVersion, proto.Flags(more, sized, promised, marked))
	b = binary.AppendUvarint(b, uint64(n))
	var low uint16
	var granted int64
	var epoch, ms uint64
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		v, ok := g.View(c.offset(l), l, now)
		if !ok {
			continue
		}
		l = &v
		b = binary.AppendUvarint(b, uint64(l.low-low))
		state := byte(l.state)
		if l.unannounced() {
			state = unannouncedState
		}
		if l.routed {
			state |= routedBit
		}
		if l.AwaitsResult() {
			state |= unsettledBit
		}
		if l.state == DeadLetter {
			state |= byte(l.reason) << whyShift
		} else if l.coalesced {
			state |= coalescedBit
		}
		if l.redriven() && !l.Idle() {
			state |= redrivenBit
		}
		if l.flags&flagEarly != 0 {
			state |= earlyBit
		}
		if l.handoffs == 0 && l.claims == 0 {
			b = append(b, state)
		} else {
			b = binary.AppendUvarint(binary.AppendUvarint(append(b, state|countsBit), uint64(l.handoffs)), uint64(l.claims))
		}
		b = binary.AppendUvarint(b, uint64(l.count))
		b = binary.AppendUvarint(b, uint64(l.consumer))
		b = codec.AppendVarint(b, int64(l.epoch-epoch))
		b = codec.AppendVarint(b, l.deliveredAt-granted)
		b = appendTime(b, l.deadline, l.deliveredAt)
		b = appendTime(b, l.expiry, l.deliveredAt)
		b = codec.AppendVarint(b, int64(l.streamID.Ms-ms))
		b = binary.AppendUvarint(b, l.streamID.Seq)
		if more {
			base := uint64(l.exempt) << 1
			if l.retained {
				base |= 1
			}
			b = binary.AppendUvarint(b, base)
			b = binary.AppendUvarint(b, l.dep)
			b = codec.AppendBytes(b, c.noteOf(l))
		}
		if sized {
			b = binary.AppendUvarint(b, c.sizeOf(l))
		}
		if promised {
			b = appendTime(b, cmp.Or(l.deleteBy, order.Never), l.expiry)
		}
		if marked {
			b = codec.AppendBytes(append(b, l.jobMarks()), g.firstErrorIn(c, l))
		}
		low, granted, epoch, ms = l.low, l.deliveredAt, l.epoch, l.streamID.Ms
	}
	return b
}

// appendTime appends at as a difference from from. order.Never has a special encoding.
func appendTime(b []byte, at, from int64) []byte {
	if at == order.Never {
		return append(b, 1)
	}
	// The lowest bit marks order.Never, so the zigzag value is shifted left by one.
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

// Layout of an unacknowledged message's stored state byte: three bits for the state, three for the dead-letter reason, one that says that
// handoff and claim counts follow, and one for a lease that a receive by ID may take over. For a released message, the lowest bit of the
// reason means that it is acknowledged together with another message of its concurrency key (coalesced). For a pending message, the next bits
// stand for wasRedriven and flagEarly.
const (
	earlyBit     = 4 << whyShift
	redrivenBit  = 2 << whyShift
	coalescedBit = 1 << whyShift
	stateMask    = 0x07
	whyShift     = 3
	whyMask      = 0x38
	countsBit    = 0x40
	routedBit    = 0x80
	unsettledBit = routedBit // of a dead letter with the reason ParkExpired
	// unannouncedState is the stored state of a DeadLetter with flagUnannounced.
	unannouncedState = 5
)

// ParseChunk decodes the stored row of g's chunk number key.
func ParseChunk(g *Group, key uint64, row []byte) (*Chunk, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowChunk, v)
	}
	flags := r.Flags(4)
	more, sized, promised, marked := flags&1 != 0, flags&2 != 0, flags&4 != 0, flags&8 != 0
	n := r.Count(10)
	mask := uint64(1)<<g.shift - 1
	if uint64(n) > mask+1 {
		return nil, proto.ErrMalformed
	}
	c := &Chunk{key: key, Base: key << g.shift, slots: make([]Lease, 0, n), stored: true}
	var prev Lease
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
		var marks byte
		if State(state&stateMask) < AckedAhead {
			marks = state & (redrivenBit | earlyBit)
			state &^= marks
		}
		l := Lease{low: prev.low + uint16(d), state: State(state & stateMask), reason: proto.ParkReason(state & whyMask >> whyShift), routed: state&routedBit != 0, count: uint32(r.UpTo(1<<32 - 1)), consumer: uint32(r.UpTo(1<<32 - 1))}
		l.routed = l.routed && l.state == Leased // only a live lease can be taken over (Routed), but older releases left the flag set after XNACK
		l.handoffs, l.claims = handoffs, claims
		if l.state == unannouncedState {
			l.state, l.flags = DeadLetter, flagUnannounced
		}
		if l.state == Released && state&whyMask == coalescedBit {
			l.coalesced, l.reason = true, proto.ParkUnknown
		}
		l.epoch = prev.epoch + uint64(r.Varint())
		l.deliveredAt = prev.deliveredAt + r.Varint()
		l.deadline = parseTime(&r, l.deliveredAt)
		l.expiry = parseTime(&r, l.deliveredAt)
		l.streamID = proto.StreamID{Ms: prev.streamID.Ms + uint64(r.Varint()), Seq: r.Uvarint()}
		if more {
			base := r.UpTo(1<<33 - 1) // Lease.Exempt; it exceeds the delivery count in rows where that count overflowed
			l.exempt, l.retained = uint32(base>>1), base&1 != 0
			l.dep = r.Uvarint()
			c.setNote(l.low, r.Text())
		}
		if sized {
			c.setSize(l.low, uint32(r.UpTo(1<<32-1)))
		}
		if promised {
			if at := parseTime(&r, l.expiry); at != order.Never {
				l.deleteBy = at
			}
		}
		if r.Failed || state&countsBit != 0 && handoffs|claims == 0 || l.state == slotFree || l.state > DeadLetter ||
			l.reason > proto.ParkReasonLast || l.reason != proto.ParkUnknown && l.state != DeadLetter {
			return nil, proto.ErrMalformed
		}
		if marks&redrivenBit != 0 {
			l.reason = wasRedriven
		}
		if marks&earlyBit != 0 {
			l.flags = flagEarly
		}
		if l.reason == proto.ParkExpired && state&unsettledBit != 0 {
			l.flags |= flagUnsettled
		}
		if marked {
			l.parseJobMarks(&r)
			c.setNote(firstNote|l.low, r.Text())
		}
		c.slots = append(c.slots, l)
		prev = l
	}
	c.live = n
	return c, r.Err()
}

// putChunk adds a chunk to the group without updating the group's counts of unacknowledged messages.
func (g *Group) putChunk(key uint64, c *Chunk) {
	c.key, c.Base, c.group, g.Chunks[key] = key, key<<g.shift, g, c
	if n := len(g.order); n == 0 || g.order[n-1] < key {
		g.order = append(g.order, key)
	} else {
		i, _ := slices.BinarySearch(g.order, key)
		g.order = slices.Insert(g.order, i, key)
	}
	g.pager.link(c)
}

// deleteChunk removes a chunk. The next checkpoint deletes its row.
func (g *Group) deleteChunk(c *Chunk) {
	if c.stored {
		g.gone = append(g.gone, c.key)
	}
	if !c.Evicted() {
		g.pager.unlink(c)
	}
	g.notices.add(c, -c.unannounced)
	delete(g.Chunks, c.key)
	g.lastChunk.Store(nil)
	if i, _ := slices.BinarySearch(g.order, c.key); i == 0 && len(g.order) > 64 {
		g.order = g.order[1:] // avoids copying: a large set usually shrinks from the front
	} else {
		g.order = slices.Delete(g.order, i, i+1)
	}
}

// chunkShift returns log2 of the chunk size at the current feature level.
func (gs *Set) chunkShift() uint8 {
	if gs.Store.Level < feature.Level3 {
		return store.ChunkShift
	}
	return gs.Store.Config.PageShift
}

// addChunk adds a chunk loaded from the store to the group and updates its counters. The next rebuild adds the chunk's timers.
func (g *Group) addChunk(key uint64, c *Chunk) error {
	g.putChunk(key, c)
	// Do not enforce the group's size limit on error texts here: the stored rows may include those of expired messages.
	g.noteBytes += c.noteBytes()
	g.parkedBytes += c.parkedBytes()
	g.tracked += c.live
	g.indexed += c.live
	g.shard.Held += c.live
	for i := range c.slots {
		l := &c.slots[i]
		c.extendIDBounds(l.streamID, i == 0)
		if !g.Passed(c.offset(l), l.dep) {
			g.ahead++
		}
		g.hasRedriven = g.hasRedriven || l.redriven()
		if l.retained {
			g.keep(c.offset(l))
		}
		switch l.state {
		case Leased:
			g.countInflight(1)
		case DeadLetter:
			g.countDeadLetters(1)
			g.indexNotice(c.offset(l), l)
		}
		if l.state == AckedAhead {
			g.ackedAhead++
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

func (gs *Set) loadChunk(key, v []byte) error {
	tinc, _ := store.KeyPart(key, 0)
	ginc, _ := store.KeyPart(key, 1)
	no, _ := store.KeyPart(key, 2)
	t := gs.Topics.ByInc[tinc]
	if t == nil || Of(t).ByInc[ginc] == nil {
		return fmt.Errorf("unsettled messages of unknown group %d: %w", ginc, proto.ErrMalformed)
	}
	c, err := ParseChunk(Of(t).ByInc[ginc], no, v)
	if err != nil {
		return err
	}
	g := Of(t).ByInc[ginc]
	if err := g.addChunk(no, c); err != nil || gs.Store.Level < feature.Level3 {
		return err
	}
	// Process expired leases first. They would otherwise count as live, and each live lease raises the memory budget for chunks.
	g.foldChunk(c, gs.Store.Stamp.Cluster)
	gs.Pager.evictIfOver(c)
	return nil
}

// foldDirty processes the expired leases and messages in the chunks that a checkpoint is about to write. The chunks' rows omit expired
// messages, so the lost-message counters in the group's row must already include them.
func (g *Group) foldDirty(now int64) {
	if !g.dirty || !g.countsLosses() || !g.Expiring.Due(now) && !g.leaseEnds.Due(now) {
		return
	}
	for c := range g.ChunksIn(0, order.Endless) {
		if c.dirty && !c.Evicted() {
			g.foldChunk(c, now)
		}
	}
}

// EncodeChunks puts the changed chunks of a group into a checkpoint.
func (gs *Set) EncodeChunks(batch lsm.Batch, g *Group) {
	for c := range g.ChunksIn(0, order.Endless) {
		if !c.dirty {
			continue
		}
		c.dirty, c.saving = false, true
		gs.Pager.saving = append(gs.Pager.saving, c)
		row := c.unsaved
		if !c.Evicted() {
			row = c.AppendRow(gs.Store.RowBuf[:0], g, gs.Store.Stamp.Cluster)
			if row != nil {
				gs.Store.RowBuf = row[:0]
			}
		}
		if row != nil {
			gs.Store.Put(batch, row, store.RowChunk, g.Topic.Inc, g.Inc, c.key)
		} else if c.stored {
			_ = batch.Delete(gs.Store.Key(store.RowChunk, g.Topic.Inc, g.Inc, c.key), nil)
		}
		c.stored = row != nil
	}
}

// appendChunks appends the canonical form of the group's unacknowledged messages for the state hash: each chunk's row as of now. From
// feature level 3 it appends the row's hash instead, which an evicted chunk keeps in its summary.
func (g *Group) appendChunks(b []byte, now int64) []byte {
	var row []byte
	for c := range g.ChunksIn(0, order.Endless) {
		switch s := c.Summary; {
		case s != nil && c.expired(now):
			continue
		case s != nil && s.Current(now):
			b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, c.key+1), s.hash)
			continue
		}
		row = g.pager.open(c).AppendRow(row[:0], g, now)
		if len(row) == 0 {
			continue
		}
		b = binary.AppendUvarint(b, c.key+1)
		if *g.level >= feature.Level3 {
			b = binary.LittleEndian.AppendUint64(b, xxhash.Sum64(row))
		} else {
			b = codec.AppendBytes(b, row)
		}
	}
	return b
}
