package unacked

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// ChunkCost is what visiting a chunk costs a step of bounded work, in messages.
const ChunkCost = 16

// A Chunk holds a set's messages for one range of offsets.
type Chunk struct {
	set       *Set
	key, base uint64
	contents
	live        int
	unannounced int
	// consumerBits is a filter: bit n%64 is set if consumer number n may own a message here.
	consumerBits uint64
	// oldest is a lower bound on the pending messages' last deliveries, or not positive if that is unknown. idleRankMin
	// is one on their life.Message.IdleRank, or 0.
	oldest, idleRankMin int64
	// lowest and highest bound the stream IDs.
	lowest, highest proto.StreamID

	residency
	dirty  bool // the chunk differs from its stored row
	stored bool // it has a row
	// borrowed is set while a script's private copy shares the contents with the original.
	borrowed bool
}

// contents is what an evicted chunk lacks.
type contents struct {
	// slots is sorted by offset. A removed message leaves an element in the state life.None until they are compacted.
	slots []life.Message
	// errors has the error texts, and sizes the size of each unfinished message that was parked undelivered.
	errors map[uint16]string
	sizes  map[uint16]uint32
}

// Base returns the first offset of the chunk's range.
func (c *Chunk) Base() uint64 { return c.base }

// End returns the first offset after the chunk's range.
func (c *Chunk) End() uint64 { return c.base + 1<<c.set.shift }

// Len counts the messages.
func (c *Chunk) Len() int { return c.live }

// Full reports whether each offset has a message.
func (c *Chunk) Full() bool { return c.live == 1<<c.set.shift }

func (c *Chunk) offset(m *life.Message) uint64 { return c.base + uint64(m.Position()) }

// search returns the index in slots of a position, or the index at which to insert it.
func (c *Chunk) search(position uint16) (int, bool) {
	s := c.slots
	if len(s) == 0 {
		return 0, false
	}
	// Slots are usually consecutive, so the index is the distance from the first.
	if i := int(position) - int(s[0].Position()); i >= 0 && i < len(s) && s[i].Position() == position {
		return i, true
	}
	if position > s[len(s)-1].Position() {
		return len(s), false
	}
	return slices.BinarySearchFunc(s, position, func(m life.Message, p uint16) int { return int(m.Position()) - int(p) })
}

func (c *Chunk) find(off uint64) *life.Message {
	if i, ok := c.search(uint16(off - c.base)); ok && c.slots[i].Exists() {
		return &c.slots[i]
	}
	return nil
}

// Scan visits the messages from an offset on, until visit returns false, and reports whether it reached the end. visit
// may remove only the message that it is given. A chunk that had to be paged in may be evicted again afterwards.
func (c *Chunk) Scan(from uint64, visit func(off uint64, m *life.Message) bool) bool {
	wasEvicted := c.Evicted()
	open := c.open()
	i := 0
	if from > c.base {
		i, _ = open.search(uint16(from - c.base))
	}
	for ; i < len(open.slots) && open.live > 0; i++ {
		m, n := &open.slots[i], len(open.slots)
		if !m.Exists() {
			continue
		}
		position := m.Position()
		if !visit(c.offset(m), m) {
			return false
		}
		if len(open.slots) != n { // a removal has compacted the slots
			i, _ = open.search(position)
			i--
		}
	}
	if wasEvicted && open == c {
		c.set.pager.evictIfOver(c)
	}
	return true
}

// EachIn visits the messages with offsets in [from, to), as Scan does.
func (c *Chunk) EachIn(from, to uint64, visit func(off uint64, m *life.Message)) {
	c.Scan(from, func(off uint64, m *life.Message) bool {
		if off < to {
			visit(off, m)
		}
		return off < to
	})
}

// Each is EachIn for all offsets.
func (c *Chunk) Each(visit func(off uint64, m *life.Message)) { c.EachIn(0, order.Endless, visit) }

func (c *Chunk) noteConsumer(number uint32) {
	if number != 0 {
		c.consumerBits |= 1 << (number & 63)
	}
}

// MayHold reports whether a consumer may own a message in the chunk. Consumer 0 stands for the queue protocol, and
// owns a message only while its lease is live.
func (c *Chunk) MayHold(number uint32) bool {
	if c.Evicted() {
		return c.Has(func(k Class) bool { return k.Consumer == number && (number != 0 || k.Kind == life.KindLeased) })
	}
	return number == 0 || c.consumerBits&(1<<(number&63)) != 0
}

// MayRetain reports whether the chunk may have a message that outlives its retention.
func (c *Chunk) MayRetain() bool {
	for word := c.base >> topic.WordShift; word<<topic.WordShift < c.End(); word++ {
		if c.set.retained[word] != 0 {
			return true
		}
	}
	return false
}

// extendIDBounds extends the chunk's bounds to include id. With first, it resets them to id.
func (c *Chunk) extendIDBounds(id proto.StreamID, first bool) {
	if first || proto.Less(id, c.lowest) {
		c.lowest = id
	}
	if first || proto.Less(c.highest, id) {
		c.highest = id
	}
}

func (c *contents) setSize(position uint16, size uint32) {
	if size == 0 {
		return
	}
	if c.sizes == nil {
		c.sizes = make(map[uint16]uint32)
	}
	c.sizes[position] = size
}

// sizeOf returns what a message adds to Set.ParkedBytes. m may be a view.
func (c *contents) sizeOf(m *life.Message) uint32 {
	if c.sizes == nil || m.State() == life.Finished {
		return 0
	}
	return c.sizes[m.Position()]
}

func (c *contents) parkedBytes() (n uint64) {
	for _, size := range c.sizes {
		n += uint64(size)
	}
	return n
}
