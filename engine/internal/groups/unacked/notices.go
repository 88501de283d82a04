package unacked

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
)

// notices is the index of the dead letters that wait for their notice. It covers what this node has folded.
type notices struct {
	count  int      // the total of Chunk.unannounced
	chunks []uint64 // the sorted keys of the chunks that have any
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

// Unannounced counts the dead letters that wait for their notice.
func (s *Set) Unannounced() int { return s.notices.count }

// EachUnannounced visits them from an offset on, until visit returns false.
func (s *Set) EachUnannounced(from uint64, visit func(off uint64, m *life.Message) bool) {
	first, _ := slices.BinarySearch(s.notices.chunks, from>>s.shift)
	for _, key := range s.notices.chunks[first:] {
		if !s.chunks[key].Scan(from, func(off uint64, m *life.Message) bool { return !m.Unannounced() || visit(off, m) }) {
			return
		}
	}
}
