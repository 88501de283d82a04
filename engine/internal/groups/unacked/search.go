package unacked

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// Valkey's commands look for messages by stream ID and by idle time.

// A Filter selects messages.
type Filter func(off uint64, m *life.Message) bool

// Covers reports whether id lies within the bounds of the chunk's IDs.
func (c *Chunk) Covers(id proto.StreamID) bool {
	return !proto.Less(id, c.lowest) && !proto.Less(c.highest, id)
}

// firstID returns a lower bound on the chunk's IDs. If IDs rise with offsets, it exceeds all IDs of earlier chunks.
func (c *Chunk) firstID() proto.StreamID {
	if c.Evicted() {
		return c.lowest
	}
	return c.slots[0].StreamID()
}

// searchID returns the index of the first slot whose ID is not below id, if IDs rise with offsets.
func (c *Chunk) searchID(id proto.StreamID) int {
	return sort.Search(len(c.slots), func(i int) bool { return !proto.Less(c.slots[i].StreamID(), id) })
}

// chunkFor returns the last chunk that starts at or before id, or nil, if IDs rise with offsets.
func (s *Set) chunkFor(id proto.StreamID) *Chunk {
	i := sort.Search(len(s.keys), func(i int) bool { return proto.Less(id, s.chunks[s.keys[i]].firstID()) })
	if i == 0 {
		return nil
	}
	return s.chunks[s.keys[i-1]]
}

// FindID returns a wanted message with a stream ID, or nil. It invalidates every other *life.Message.
func (s *Set) FindID(id proto.StreamID, wanted Filter) (uint64, *life.Message) {
	s.pager.TrimInApply()
	// After XSETID has lowered the last ID, a binary search would depend on which chunks this node has evicted.
	rewound := s.group.Topic.Rewound()
	if c := s.chunkFor(id); c != nil && !(rewound && s.pager.store.Rules().PagesChunks) && (!c.Evicted() || c.Covers(id)) {
		open := c.open()
		for i := open.searchID(id); i < len(open.slots) && open.slots[i].StreamID() == id; i++ {
			if m := &open.slots[i]; m.Exists() && wanted(c.offset(m), m) {
				return c.offset(m), m
			}
		}
	}
	if !rewound {
		return 0, nil
	}
	return s.scanForID(id, wanted)
}

func (s *Set) scanForID(id proto.StreamID, wanted Filter) (at uint64, found *life.Message) {
	for c := range s.Chunks() {
		if c.Covers(id) && !c.Scan(0, func(off uint64, m *life.Message) bool {
			if m.StreamID() == id && wanted(off, m) {
				at, found = off, m
			}
			return found == nil
		}) {
			break
		}
	}
	return at, found
}

// StartOf returns an offset below which all messages have stream IDs below id.
func (s *Set) StartOf(id proto.StreamID) uint64 {
	c := s.chunkFor(id)
	if c == nil || s.group.Topic.Rewound() {
		return 0
	}
	if i := c.searchID(id); i > 0 {
		return c.offset(&c.slots[i-1])
	}
	return c.base
}

// LastID returns the ID of the pending message with the highest offset, or 0-0.
func (s *Set) LastID(now int64, pending Filter) proto.StreamID {
	for _, key := range slices.Backward(s.keys) {
		c := s.chunks[key]
		if !c.MayPend(now) {
			continue
		}
		slots := c.open().slots
		for i := len(slots) - 1; i >= 0; i-- {
			if pending(c.offset(&slots[i]), &slots[i]) {
				return slots[i].StreamID()
			}
		}
	}
	return proto.StreamID{}
}

// DeliveredWithin reports whether the chunk's summary shows that its pending messages all have an owner, and have been
// idle for less than a time.
func (c *Chunk) DeliveredWithin(idle, now int64) bool {
	unowned := func(k Class) bool { return k.Kind == life.KindWaiting && k.Consumer == 0 }
	return idle > 0 && c.oldest > 0 && now-c.oldest < idle && c.Summarized(now) && !c.Has(unowned)
}

// AppendIdle appends the offsets of the pending messages that, at time at, have been idle for at least idle ms, until
// offs has limit elements. A chunk without any remembers its oldest delivery, so that later calls skip it.
func (c *Chunk) AppendIdle(offs []uint64, limit uint64, idle, now, at int64, pending Filter) []uint64 {
	if !c.MayPend(now) || c.oldest > 0 && now-c.oldest < idle {
		return offs
	}
	oldest := now
	c.Scan(0, func(off uint64, m *life.Message) bool {
		if pending(off, m) && !c.set.group.Topic.Removed(off) {
			oldest = min(oldest, m.DeliveredAt())
			if m.IdleAt(at) >= idle && !m.HeldByHTTP(at) {
				offs = append(offs, off)
			}
		}
		return uint64(len(offs)) < limit
	})
	if len(offs) == 0 {
		c.oldest = oldest
	}
	return offs
}

// LongestIdle returns the offsets of up to count pending messages that, at time at, have been idle for at least idle
// ms. The longest idle comes first. count must be positive.
func (s *Set) LongestIdle(count int, idle, now, at int64, pending Filter) []uint64 {
	type candidate struct {
		rank       int64
		epoch, off uint64
	}
	var best []candidate
	rankMax := int64(math.MaxInt64)
	if idle > 0 {
		rankMax = at - min(idle, math.MaxInt64/2)
	}
	keepBest := func() {
		slices.SortFunc(best, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.off, b.off))
		})
		if len(best) >= count {
			best, rankMax = best[:count], best[count-1].rank
		}
	}
	t := s.group.Topic
	for c := range s.ChunksIn(t.First(), order.Endless) {
		if !c.MayPend(now) || c.idleRankMin != 0 && c.idleRankMin > rankMax {
			continue
		}
		lowest := now
		c.Each(func(off uint64, m *life.Message) {
			if !pending(off, m) {
				return
			}
			lowest = min(lowest, m.IdleRank(m.Released()))
			if rank := m.IdleRank(m.Nacked(at)); rank <= rankMax && !m.HeldByHTTP(at) && !t.Removed(off) {
				best = append(best, candidate{rank, m.Epoch(), off})
			}
		})
		c.idleRankMin = lowest
		if len(best) >= 2*count {
			keepBest()
		}
	}
	keepBest()
	offs := make([]uint64, len(best))
	for i := range best {
		offs[i] = best[i].off
	}
	return offs
}
