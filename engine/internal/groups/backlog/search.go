package backlog

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// A Search finds undelivered messages among those that a group has received ahead of its cursors. Whole chunks of those cost nothing.
type Search struct {
	gs  *group.Set
	g   *group.Group
	now int64
	// skips and runs are the messages, and the runs of skipped deployments, that it may still pass.
	skips, runs int
	block       *block.Block
}

// blockSkips is the cost of looking a block up.
const blockSkips = 16

// NewSearch returns a search that passes about that many messages in all.
func NewSearch(gs *group.Set, g *group.Group, skips int, now int64) Search {
	return Search{gs: gs, g: g, now: now, skips: skips, runs: group.SkipsMax}
}

// Exhausted reports whether the search has given up.
func (s *Search) Exhausted() bool { return s.skips <= 0 || s.runs <= 0 }

// Next returns the first undelivered message in [off, end) that a receive for a deployment (0: none) would get, or a nil block.
func (s *Search) Next(dep, off, end uint64) (*block.Block, uint32, error) {
	for !s.Exhausted() {
		b, i, after, err := s.unread(dep, off)
		if err != nil || b == nil || b.Base+uint64(i) >= end {
			return nil, 0, err
		}
		if b != s.block {
			s.block, s.skips = b, s.skips-blockSkips
		}
		at := b.Base + uint64(i)
		if n := s.g.Cursors.Skips(b, i); dep == 0 && n > 0 {
			off, s.runs = at+uint64(n), s.runs-1
			continue
		}
		off = s.g.Unacked.NextMissing(at)
		if off == at && proto.Less(after, b.StreamOf(i)) {
			return b, i, nil
		}
		off = max(off, at+1)
		s.skips -= int(min(off-at, group.SkipsMax))
	}
	return nil, 0, nil
}

func (s *Search) unread(dep, off uint64) (*block.Block, uint32, proto.StreamID, error) {
	if dep == 0 {
		b, i, err := s.gs.Topics.FirstLive(s.g.Topic, s.block, max(off, s.g.Cursors.Next()), s.now, false)
		return b, i, s.g.Cursors.LastID(), err
	}
	if from, to, after := s.g.Cursors.Unread(dep, off); s.block != nil && from >= s.block.Base {
		if i, ok := firstOf(s.g, s.block, dep, from, to, s.now); ok {
			return s.block, i, after, nil
		}
	}
	return s.g.Deployments.Unread(dep, off, s.now)
}

// firstOf returns a block's first live message of a deployment in [from, to).
func firstOf(g *group.Group, b *block.Block, dep, from, to uint64, now int64) (uint32, bool) {
	for at := max(from, b.Base); at < min(b.End(), to); at++ {
		if i := uint32(at - b.Base); b.Dep(i) == dep && b.Expiry(i) > now && !g.Topic.Removed(at) {
			return i, true
		}
	}
	return 0, false
}
