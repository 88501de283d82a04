package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/topic"
)

// backlogSamples is the number of messages sampled to estimate a backlog that is too large to count.
const backlogSamples = 128

// countBacklog counts the group's live, undelivered messages from its cursor on, and returns the first one's offset, or endless.
//
// Unread messages of a retired deployment hold the group's cursor back while other deployments' cursors advance. Below the furthest
// cursor, whether a message was delivered therefore depends on its deployment. That range is counted exactly for the given number of
// blocks, and sampled beyond them.
func countBacklog(ts *topic.Set, g *group.Group, blocks int, now int64) (count, first uint64, err error) {
	t, reach, off := g.Topic, g.FurthestCursor(), g.Next
	first = order.Endless
	var b *block.Block
	for ; ; blocks-- {
		var i uint32
		if b, i, err = ts.FirstLive(t, b, off, now, false); err != nil || b == nil {
			return count, first, err
		}
		if off = b.Base + uint64(i); off >= reach || blocks == 0 {
			break
		}
		for ; off < min(b.End(), reach); off++ {
			if g.Undelivered(b, uint32(off-b.Base), now) {
				count, first = count+1, min(first, off)
			}
		}
	}
	if off < reach {
		n, at, err := sampleBacklog(ts, g, off, reach, now)
		if err != nil {
			return 0, order.Endless, err
		}
		count, first = count+n, min(first, at)
		b, i, err := ts.FirstLive(t, nil, reach, now, false)
		if err != nil || b == nil {
			return count, first, err
		}
		off = b.Base + uint64(i)
	}
	n, err := undeliveredFrom(ts, g, off, now)
	if n > 0 {
		count, first = count+n, min(first, off)
	}
	return count, first, err
}

// sampleBacklog estimates the number of undelivered messages with offsets in [from, to), and returns the lowest such offset sampled.
func sampleBacklog(ts *topic.Set, g *group.Group, from, to uint64, now int64) (count, first uint64, err error) {
	first = order.Endless
	n := min(to-from, backlogSamples)
	for k := range n {
		// Take one sample from each of n equal parts. Vary its position, because deployments may alternate in a fixed pattern.
		_, within := math.Modf(float64(k) * math.Phi)
		off := from + uint64((float64(k)+within)*float64(to-from)/float64(n))
		b, err := ts.BlockFor(g.Topic, off)
		if err != nil {
			return 0, order.Endless, err
		}
		if b != nil && b.Base <= off && g.Undelivered(b, uint32(off-b.Base), now) {
			count, first = count+1, min(first, off)
		}
	}
	return count * (to - from) / n, first, nil
}
