package engine

import (
	"iter"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// chunksIn yields the chunks that overlap the offsets [from, to) in order, evicted ones too. The loop may delete the chunk it is given.
func (g *group) chunksIn(from, to uint64) iter.Seq[*chunk] {
	return func(yield func(*chunk) bool) {
		for i, _ := slices.BinarySearch(g.order, from>>g.shift); i < len(g.order); {
			c := g.chunks[g.order[i]]
			if max(c.base, from) >= to || !yield(c) {
				return
			}
			if c.live > 0 {
				i++
			}
		}
	}
}

// scanChunk visits a chunk's entries from an offset on, until visit returns false, and reports whether it reached the end. visit may
// remove only the entry that it is given. A chunk that had to be paged in may be evicted again afterwards.
func (g *group) scanChunk(c *chunk, from uint64, visit func(off uint64, l *lease) bool) bool {
	wasEvicted := c.evicted()
	open := g.pager.open(c)
	i := 0
	if from > c.base {
		i, _ = open.at(uint16(from - c.base))
	}
	for ; i < len(open.slots) && open.live > 0; i++ {
		l, n := &open.slots[i], len(open.slots)
		if l.state == slotFree {
			continue
		}
		low := l.low
		if !visit(c.offset(l), l) {
			return false
		}
		if len(open.slots) != n { // the removal compacted the slots, so find the position again
			i, _ = open.at(low)
			i--
		}
	}
	if wasEvicted && open == c {
		g.pager.evictIfOver(c)
	}
	return true
}

// each visits the whole set in order. It reads every evicted chunk.
func (g *group) each(visit func(off uint64, l *lease)) {
	for c := range g.chunksIn(0, order.Endless) {
		g.eachIn(c, 0, order.Endless, visit)
	}
}

// eachIn visits the entries of a chunk with offsets in [from, to).
func (g *group) eachIn(c *chunk, from, to uint64, visit func(off uint64, l *lease)) {
	g.scanChunk(c, from, func(off uint64, l *lease) bool {
		if off < to {
			visit(off, l)
		}
		return off < to
	})
}

// removal selects the entries for removeAll to remove.
type removal struct {
	from, to uint64
	// wanted filters by state and consumer; nil selects all. If it distinguishes live leases from other entries, the group must be
	// folded.
	wanted func(kind entryKind, consumer uint32) bool
	// owner, unless it is 0, is the only consumer that wanted selects: chunks without its entries are skipped.
	owner uint32
	// stored, if set, skips entries whose message has been removed from the topic.
	stored bool
	// lost is the reason under which the unacknowledged entries are counted. Unless it is NotLost, the group has to be folded.
	lost proto.LossReason
}

// removeAll removes the selected entries and returns their number. Evicted chunks are read only if a part of them is selected.
func (g *group) removeAll(r removal) int {
	wanted := func(kind entryKind, consumer uint32) bool { return r.wanted == nil || r.wanted(kind, consumer) }
	if r.stored {
		r.from = max(r.from, g.topic.First)
	}
	n := 0
	for c := range g.chunksIn(r.from, r.to) {
		if r.owner != 0 && !c.mayHold(r.owner) {
			continue
		}
		if s := c.summary; s != nil {
			if !s.has(func(k entryClass) bool { return wanted(k.kind, k.consumer) }) {
				continue
			}
			live, end := c.live, g.endOf(c)
			whole := r.from <= c.base && end <= r.to && !(r.stored && g.topic.MarksIn(c.base, end) > 0) &&
				!s.has(func(k entryClass) bool { return !wanted(k.kind, k.consumer) })
			if whole && g.discard(c, func(entryKind) proto.LossReason { return r.lost }) {
				n += live
				continue
			}
		}
		g.eachIn(c, r.from, r.to, func(off uint64, l *lease) {
			if wanted(l.kind(), l.consumer) && !(r.stored && g.topic.Removed(off)) {
				g.forfeit(off, l, r.lost)
				n++
			}
		})
	}
	return n
}

// firstOffset returns the offset of the group's first entry. The set must not be empty.
func (g *group) firstOffset() uint64 {
	c := g.chunks[g.order[0]]
	if c.evicted() {
		return c.base + uint64(c.summary.classes[0].low)
	}
	return c.offset(&c.slots[slices.IndexFunc(c.slots, func(l lease) bool { return l.state != slotFree })])
}
