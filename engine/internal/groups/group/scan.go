package group

import (
	"iter"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
)

// ChunksIn yields the chunks that overlap the offsets [from, to) in order, evicted ones too. The loop may delete the chunk it is given.
func (g *Group) ChunksIn(from, to uint64) iter.Seq[*Chunk] {
	return func(yield func(*Chunk) bool) {
		for i, _ := slices.BinarySearch(g.order, from>>g.shift); i < len(g.order); {
			c := g.Chunks[g.order[i]]
			if max(c.Base, from) >= to || !yield(c) {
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
func (g *Group) scanChunk(c *Chunk, from uint64, visit func(off uint64, l *Lease) bool) bool {
	wasEvicted := c.Evicted()
	open := g.pager.open(c)
	i := 0
	if from > c.Base {
		i, _ = open.at(uint16(from - c.Base))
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
		if len(open.slots) != n { // the removal compacted the chunk's entries, so find the position again
			i, _ = open.at(low)
			i--
		}
	}
	if wasEvicted && open == c {
		g.pager.evictIfOver(c)
	}
	return true
}

// Each visits all of the group's unacknowledged messages in order. It reads every evicted chunk.
func (g *Group) Each(visit func(off uint64, l *Lease)) {
	for c := range g.ChunksIn(0, order.Endless) {
		g.EachIn(c, 0, order.Endless, visit)
	}
}

// EachIn visits the entries of a chunk with offsets in [from, to).
func (g *Group) EachIn(c *Chunk, from, to uint64, visit func(off uint64, l *Lease)) {
	g.scanChunk(c, from, func(off uint64, l *Lease) bool {
		if off < to {
			visit(off, l)
		}
		return off < to
	})
}

// firstOffset returns the offset of the group's first unacknowledged message. There must be one.
func (g *Group) firstOffset() uint64 {
	c := g.Chunks[g.order[0]]
	if c.Evicted() {
		return c.Base + uint64(c.Summary.classes[0].low)
	}
	return c.offset(&c.slots[slices.IndexFunc(c.slots, func(l Lease) bool { return l.state != slotFree })])
}

// NextUntracked returns the first offset from off on that has no entry. It does not read full chunks.
func (g *Group) NextUntracked(off uint64) uint64 {
	for {
		switch c := g.chunk(off); {
		case c != nil && c.live == 1<<g.shift:
			off = g.EndOf(c)
		case g.Find(off) != nil:
			off++
		default:
			return off
		}
	}
}
