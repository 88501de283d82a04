package engine

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
)

// Chunks of the unsettled set.
const (
	chunkShift = 12
	chunkMask  = 1<<chunkShift - 1
)

// chunk holds the unsettled messages of 4096 consecutive offsets: slots sorted by offset, freed ones among
// them until there are too many.
type chunk struct {
	key    uint64 // its offsets over 4096
	slots  []lease
	live   int
	who    uint64 // a bit for the number modulo 64 of each consumer that may have entries here
	oldest int64  // nothing that is pending here was given before that; not known if it is not above 0
	dirty  bool   // differs from its stored row
	stored bool   // has a stored row

	lowest, highest StreamID // no entry has an ID outside
}

// cover notes the ID of an entry, the first one or another.
func (c *chunk) cover(id StreamID, first bool) {
	if first || id.less(c.lowest) {
		c.lowest = id
	}
	if first || c.highest.less(id) {
		c.highest = id
	}
}

func (c *chunk) covers(id StreamID) bool { return !id.less(c.lowest) && !c.highest.less(id) }

// at returns the place of low, or where it would be.
func (c *chunk) at(low uint16) (int, bool) {
	s := c.slots
	if len(s) == 0 {
		return 0, false
	}
	// Most groups go through a chunk in order and without gaps: the place follows from the first slot.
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

// appendRow appends the chunk of g with that key as of now: what has expired is left out, and what is spent has
// the form that folding gives it, so that two replicas that tidied at different moments write the same bytes. It
// returns nil if nothing is left.
func (c *chunk) appendRow(b []byte, g *group, key uint64, now int64) []byte {
	n := 0
	more := false // some entry has what most have not
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		if v, ok := g.view(key<<chunkShift|uint64(l.low), l, now); ok {
			n++
			more = more || v.kept || l.base != 0 || l.dep != 0 || g.noteOf(key<<chunkShift|uint64(l.low), &v) != ""
		}
	}
	if n == 0 {
		return nil
	}
	b = append(b, rowVersion, flags(more))
	b = binary.AppendUvarint(b, uint64(n))
	var low uint16
	var granted int64
	var epoch, ms uint64
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		v, ok := g.view(key<<chunkShift|uint64(l.low), l, now)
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
		}
		b = append(b, state)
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
			b = codec.AppendBytes(b, g.noteOf(key<<chunkShift|uint64(l.low), l))
		}
		low, granted, epoch, ms = l.low, l.granted, l.epoch, l.stream.Ms
	}
	return b
}

// appendTime appends a time relative to another; never has a form of its own.
func appendTime(b []byte, at, from int64) []byte {
	if at == never {
		return append(b, 1)
	}
	// Zigzag would use odd numbers for negative values; here odd means never, so the sign goes one bit up.
	d := at - from
	return binary.AppendUvarint(b, (uint64(d<<1)^uint64(d>>63))<<1)
}

func (r *reader) time(from int64) int64 {
	u := r.Uvarint()
	if u&1 != 0 {
		return never
	}
	u >>= 1
	return from + (int64(u>>1) ^ -int64(u&1))
}

// A stored state has three bits for itself, three for why an entry was parked, and one for a routed lease.
const (
	stateMask = 0x07
	whyShift  = 3
	whyMask   = 0x38
	routedBit = 0x80
)

// parseChunk reads the chunk of g with that key; notes go to the group.
func parseChunk(g *group, key uint64, row []byte) (*chunk, error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowChunk, v)
	}
	more := r.Flags(1) != 0
	n := r.Count(10)
	if n > chunkMask+1 {
		return nil, errMalformed
	}
	c := &chunk{slots: make([]lease, 0, n), stored: true}
	var prev lease
	for i := range n {
		d := r.UpTo(chunkMask)
		if i > 0 && d == 0 || uint64(prev.low)+d > chunkMask {
			return nil, errMalformed
		}
		state := r.Byte()
		l := lease{low: prev.low + uint16(d), state: leaseState(state & stateMask), why: ParkReason(state & whyMask >> whyShift), routed: state&routedBit != 0, count: uint32(r.UpTo(1<<32 - 1)), consumer: uint32(r.UpTo(1<<32 - 1))}
		l.routed = l.routed && l.state == leased // some were stored with the bit after XNACK
		l.epoch = prev.epoch + uint64(r.Varint())
		l.granted = prev.granted + r.Varint()
		l.deadline = r.time(l.granted)
		l.expiry = r.time(l.granted)
		l.stream = StreamID{Ms: prev.stream.Ms + uint64(r.Varint()), Seq: r.Uvarint()}
		if more {
			base := r.UpTo(1<<33 - 1) // above the count where that once overflowed
			l.base, l.kept = uint32(base>>1), base&1 != 0
			l.dep = r.Uvarint()
			g.loadNote(key<<chunkShift|uint64(l.low), r.Bytes())
		}
		if r.Failed || state&^(stateMask|whyMask|routedBit) != 0 || l.state == slotFree || l.state > parked ||
			l.why > parkReasonLast || l.why != ParkUnknown && l.state != parked {
			return nil, errMalformed
		}
		c.slots = append(c.slots, l)
		prev = l
	}
	c.live = n
	return c, r.Err()
}

// addChunk puts a loaded chunk into the set.
func (g *group) addChunk(key uint64, c *chunk) error {
	c.key, g.chunks[key] = key, c
	g.newChunk(key)
	g.live += c.live
	g.crowd.held += c.live
	for i := range c.slots {
		l := &c.slots[i]
		c.cover(l.stream, i == 0)
		if !g.passed(key<<chunkShift|uint64(l.low), l.dep) {
			g.ahead++
		}
		if l.kept {
			g.keep(key<<chunkShift | uint64(l.low))
		}
		switch l.state {
		case leased:
			g.inflight++
		case parked:
			g.countParked(1)
		}
		if l.state == settledAhead {
			g.settled++
		}
		if l.consumer != 0 {
			c.who |= 1 << (l.consumer & 63)
			if owner := g.byNum[l.consumer]; owner != nil {
				owner.pending++
			} else {
				return fmt.Errorf("an entry of unknown consumer %d: %w", l.consumer, errMalformed)
			}
		}
	}
	return nil
}

// loadChunk adds a stored chunk to its group.
func (e *Engine) loadChunk(key, v []byte) error {
	tinc, _ := keyPart(key, 0)
	ginc, _ := keyPart(key, 1)
	no, _ := keyPart(key, 2)
	t := e.byInc[tinc]
	if t == nil || t.byInc[ginc] == nil {
		return fmt.Errorf("unsettled messages of unknown group %d: %w", ginc, errMalformed)
	}
	c, err := parseChunk(t.byInc[ginc], no, v)
	if err != nil {
		return err
	}
	return t.byInc[ginc].addChunk(no, c)
}

// encodeChunks puts the changed chunks of a group into a checkpoint.
func (e *Engine) encodeChunks(batch *pebble.Batch, g *group) {
	tinc, now := g.topic.inc, e.stamp.Cluster
	for _, key := range sortedKeys(g.chunks) {
		c := g.chunks[key]
		if !c.dirty {
			continue
		}
		c.dirty = false
		if row := c.appendRow(e.rowBuf[:0], g, key, now); row != nil {
			e.rowBuf = row[:0]
			e.put(batch, row, rowChunk, tinc, g.inc, key)
			c.stored = true
		} else if c.stored {
			_ = batch.Delete(e.keys.key(rowChunk, tinc, g.inc, key), nil)
			c.stored = false
		}
	}
}

// appendChunks appends the canonical form of the unsettled set.
func (g *group) appendChunks(b []byte, now int64) []byte {
	var row []byte
	for _, key := range sortedKeys(g.chunks) {
		if row = g.chunks[key].appendRow(row[:0], g, key, now); len(row) > 0 {
			b = binary.AppendUvarint(b, key+1)
			b = codec.AppendBytes(b, row)
		}
	}
	return b
}
