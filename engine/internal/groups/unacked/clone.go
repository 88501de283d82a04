package unacked

import (
	"maps"
	"slices"
)

// A script works on private copies of the sets that it uses. A copy shares the contents of resident chunks with its
// source until either changes them.

// CloneFrom makes an empty set a copy of source.
func (s *Set) CloneFrom(source *Set) {
	s.counts, s.ahead, s.errorBytes, s.parkedBytes = source.counts, source.ahead, source.errorBytes, source.parkedBytes
	s.retained, s.mayHaveRedriven = maps.Clone(source.retained), source.mayHaveRedriven
	s.notices = notices{source.notices.count, slices.Clone(source.notices.chunks)}
	t := &source.timers
	s.timers = timers{leaseEnds: slices.Clone(t.leaseEnds), expiries: slices.Clone(t.expiries),
		retries: slices.Clone(t.retries), ready: slices.Clone(t.ready), expected: t.expected}
	chunks := make([]Chunk, len(source.keys))
	s.keys, s.chunks = slices.Clone(source.keys), make(map[uint64]*Chunk, len(chunks))
	for i, key := range s.keys {
		c := &chunks[i]
		*c = *source.chunks[key]
		c.set, c.older, c.newer, c.cost, c.borrowed, s.chunks[key] = s, nil, nil, 0, !c.Evicted(), c
		if c.borrowed {
			// Evicting a dirty chunk keeps its row in memory. The source's stored row may change before it is read back.
			c.dirty = true
			s.pager.link(c)
		}
	}
	source.clone = s
}

// ClonedInto reports whether the set has a copy with that pager.
func (s *Set) ClonedInto(p *Pager) bool { return s.clone != nil && s.clone.pager == p }

// ReleaseClone ends the sharing with the set's copy, which must not be used afterwards.
func (s *Set) ReleaseClone() { s.clone = nil }

// own gives a copy's chunk contents of its own. Call it before using them.
func (c *Chunk) own() *Chunk {
	if c.borrowed {
		c.contents, c.borrowed = c.contents.clone(), false
	}
	return c
}

func (c *contents) clone() contents {
	return contents{slices.Clone(c.slots), maps.Clone(c.errors), maps.Clone(c.sizes)}
}

// unshare must precede the folding of the message at off. Every other change to the source invalidates the script, so
// it needs no copy.
func (s *Set) unshare(off uint64) {
	if s.clone == nil {
		return
	}
	if c := s.clone.ChunkAt(off); c != nil {
		c.own()
	}
}
