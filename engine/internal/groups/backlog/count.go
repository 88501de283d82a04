package backlog

import (
	"errors"
	"math"
	"sort"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// backlogSamples is the number of messages sampled to estimate a backlog that is too large to count.
const backlogSamples = 128

// Count counts the group's live, undelivered messages from its cursor on, and returns the first one's offset, or order.Endless.
//
// Unread messages of a retired deployment hold the group's cursor back while other deployments' cursors advance. Below the furthest
// cursor, whether a message was delivered therefore depends on its deployment. That range is counted exactly for the given number of
// blocks, and sampled beyond them.
func Count(ts *topic.Set, g *group.Group, blocks int, now int64) (count, first uint64, err error) {
	t, reach, off := g.Topic, g.Cursors.Furthest(), g.Cursors.Next()
	first = order.Endless
	var b *block.Block
	for ; ; blocks-- {
		var i uint32
		if b, i, err = ts.FirstLive(t, b, off, now, false); err != nil || b == nil {
			return count, first, err
		}
		off = b.Base + uint64(i)
		if off >= reach || blocks == 0 {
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
	n, err := g.At(now).UndeliveredFrom(off)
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
		// Sample one message from each of n equal ranges of offsets. Vary the sample's position within the range, because deployments may
		// alternate in a fixed pattern.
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

// ScanUnreadOf is group.Deployments.Unread for a query that goes from block to block. It tries the next block before it searches the store.
func ScanUnreadOf(gs *group.Set, g *group.Group, dep, off uint64, now int64) (*block.Block, uint32, proto.StreamID, error) {
	if from, to, after := g.Cursors.Unread(dep, off); gs.Topics.AtHand(g.Topic, from) {
		b, err := gs.Topics.BlockFor(g.Topic, from)
		if err != nil || b == nil {
			return nil, 0, after, err
		}
		if i, ok := firstOf(g, b, dep, from, to, now); ok {
			return b, i, after, nil
		}
	}
	return g.Deployments.Unread(dep, off, now)
}

// ReadyOf counts a deployment's undelivered messages in the group. It reads a bounded number of blocks and extrapolates over the rest.
func ReadyOf(gs *group.Set, g *group.Group, dep uint64, now int64) (count uint64, err error) {
	off, first := uint64(0), uint64(order.Endless)
	for blocks, left := 2*group.SkipsMax, limits.ScannedPerCommandMax; blocks > 0 && left > 0; blocks-- {
		b, i, after, err := ScanUnreadOf(gs, g, dep, off, now)
		if err != nil || b == nil {
			return count, err
		}
		first = min(first, b.Base+uint64(i))
		for ; i < b.Count; i++ {
			at := b.Base + uint64(i)
			if b.Dep(i) == dep && b.Expiry(i) > now && !g.Topic.Removed(at) && !g.Cursors.Passed(at, dep) && g.Unacked.Find(at) == nil && proto.Less(after, b.StreamOf(i)) {
				count++
			}
		}
		off, left = b.End(), left-int(b.Count)
	}
	rest := sort.Search(int(g.Topic.Next()-off), func(n int) bool {
		b, _, _, failed := g.Deployments.Unread(dep, off+uint64(n), now)
		err = errors.Join(err, failed)
		return b == nil
	})
	return count + count*uint64(rest)/(off-first), err
}

// ReadyWhere counts the undelivered messages of the selected deployments. It reads a bounded number of
// blocks, so the result is a lower bound.
func ReadyWhere(gs *group.Set, g *group.Group, selected func(dep uint64) bool, now int64) (count uint64, _ error) {
	for dep := range g.Cursors.Deployments() {
		if selected(dep) {
			n, err := ReadyOf(gs, g, dep, now)
			count += n
			if err != nil {
				return 0, err
			}
		}
	}
	for off, looks := g.Cursors.Next(), 2*group.SkipsMax; looks > 0; looks-- {
		b, i, err := gs.Topics.FirstLive(g.Topic, nil, off, now, false)
		if err != nil || b == nil {
			return count, err
		}
		for off = b.End(); i < b.Count; i++ {
			if dep := b.Dep(i); g.Cursors.Deployments()[dep] == nil && selected(dep) && g.Undelivered(b, i, now) {
				count++
			}
		}
	}
	return count, nil
}

// ReadyOfAll counts the group's undelivered messages in all deployments and returns the first one's offset. The group's cursor skips a
// deployment's messages while that deployment is excluded. To count those, it reads a bounded number of blocks per deployment.
func ReadyOfAll(gs *group.Set, g *group.Group, now int64) (count, first uint64, err error) {
	t := g.Topic
	first = order.Endless
	note := func(off uint64, n uint64) {
		count += n
		first = min(first, off)
	}
	for _, dep := range order.SortedKeys(g.Cursors.Deployments()) {
		p := g.Cursors.Deployments()[dep]
		for off, looks := uint64(0), 2*group.SkipsMax; p.Skipped() && looks > 0; looks-- {
			b, i, after, err := ScanUnreadOf(gs, g, dep, off, now)
			if err != nil {
				return 0, 0, err
			}
			if b == nil || b.Base+uint64(i) >= g.Cursors.Next() {
				break
			}
			for off = b.Base + uint64(i); off < min(b.End(), g.Cursors.Next()); off++ {
				i := uint32(off - b.Base)
				if b.Dep(i) == dep && b.Expiry(i) > now && !t.Removed(off) && p.Keeps(off) && g.Unacked.Find(off) == nil && proto.Less(after, b.StreamOf(i)) {
					note(off, 1)
				}
			}
		}
	}
	n, at, err := Count(gs.Topics, g, 2*group.SkipsMax, now)
	note(at, n)
	return count, first, err
}
