package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// In a group with a deadLetterTopic, each new dead letter has flagUnannounced until an Announced command clears it.
// The engine cannot publish the notice itself, because replicas fold at different times.
// The flag is replicated. The counts and lists in this file are local, and cover what this node has folded.

// notices is a group's index of its unannounced dead letters.
type notices struct {
	enabled bool     // the group has a deadLetterTopic
	count   int      // the total of Chunk.unannounced
	chunks  []uint64 // the sorted keys of the chunks that have any
}

// flags returns the flags of a new dead letter.
func (n *notices) flags() uint8 {
	if n.enabled {
		return flagUnannounced
	}
	return 0
}

// add changes a chunk's number of unannounced dead letters.
func (n *notices) add(c *Chunk, delta int) {
	c.unannounced += delta
	n.count += delta
	switch i, listed := slices.BinarySearch(n.chunks, c.key); {
	case !listed && c.unannounced > 0:
		n.chunks = slices.Insert(n.chunks, i, c.key)
	case listed && c.unannounced == 0:
		n.chunks = slices.Delete(n.chunks, i, i+1)
	}
}

func (l *Lease) unannounced() bool { return l.flags&flagUnannounced != 0 }

// indexNotice counts a new or loaded entry, if it is unannounced.
func (g *Group) indexNotice(off uint64, l *Lease) {
	if l.unannounced() {
		g.notices.add(g.chunk(off), 1)
	}
}

// clearNotice records that an entry needs no notice, or no longer.
func (g *Group) clearNotice(off uint64, l *Lease) {
	if l.unannounced() {
		l.flags &^= flagUnannounced
		g.notices.add(g.chunk(off), -1)
	}
}

// MarkAnnounced records the notice of a dead letter. It does nothing if the message was redriven or removed since.
func (g *Group) MarkAnnounced(r proto.Receipt) {
	g.assertFolded()
	if r.Group != g.Inc {
		return
	}
	if l := g.Find(r.Offset); l != nil && l.unannounced() && l.epoch == r.Epoch {
		g.clearNotice(r.Offset, l)
		g.touch(r.Offset)
	}
}

// Unannounced counts the dead letters that wait for their notice.
func (g *Group) Unannounced() int { return g.notices.count }

// EachUnannounced visits the unannounced dead letters from an offset on, until visit returns false.
func (g *Group) EachUnannounced(from uint64, visit func(off uint64, l *Lease) bool) {
	first, _ := slices.BinarySearch(g.notices.chunks, from>>g.shift)
	for _, key := range g.notices.chunks[first:] {
		if !g.scanChunk(g.Chunks[key], from, func(off uint64, l *Lease) bool { return !l.unannounced() || visit(off, l) }) {
			return
		}
	}
}

// staleTimersMax is how many stale timers NeedsFold examines. Beyond that, a fold that discards them is cheaper.
const staleTimersMax = 128

// NeedsFold reports whether a lease has ended or a message has expired by now, which may have made a dead letter.
func (g *Group) NeedsFold(now int64) bool {
	left := staleTimersMax
	var due func(h order.Timers, i int, holds func(order.Timer, *Lease, *Chunk) bool) bool
	due = func(h order.Timers, i int, holds func(order.Timer, *Lease, *Chunk) bool) bool {
		if i >= len(h) || h[i].At > now {
			return false
		}
		left--
		l, c := g.Locate(h[i].Off)
		return left < 0 || holds(h[i], l, c) || due(h, 2*i+1, holds) || due(h, 2*i+2, holds)
	}
	return due(g.leaseEnds, 0, leaseEndsAt) || due(g.Expiring, 0, expiresAt)
}

// Announcing returns the groups that have a deadLetterTopic, sorted by Inc.
func (gs *Set) Announcing() []*Group { return gs.announcing }
