package engine

import (
	"errors"
	"sort"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// readyOf counts a deployment's undelivered messages in the group. It reads a bounded number of blocks and extrapolates over the rest.
func readyOf(gs *group.Set, g *group.Group, dep uint64, now int64) (count uint64, err error) {
	off, first := uint64(0), uint64(order.Endless)
	for range 2 * group.SkipsMax {
		b, i, after, err := gs.UnreadOf(g, dep, off, now)
		if err != nil || b == nil {
			return count, err
		}
		first = min(first, b.Base+uint64(i))
		for ; i < b.Count; i++ {
			at := b.Base + uint64(i)
			if b.Dep(i) == dep && b.Expiry(i) > now && !g.Topic.Removed(at) && !g.Passed(at, dep) && g.Find(at) == nil && proto.Less(after, b.StreamOf(i)) {
				count++
			}
		}
		off = b.End()
	}
	rest := sort.Search(int(g.Topic.Next-off), func(n int) bool {
		b, _, _, failed := gs.UnreadOf(g, dep, off+uint64(n), now)
		err = errors.Join(err, failed)
		return b == nil
	})
	return count + count*uint64(rest)/(off-first), err
}

// readyOfAll counts the group's undelivered messages in all deployments and returns the first one's offset. For each deployment with
// spans it reads a bounded number of blocks below the group's cursor.
func readyOfAll(gs *group.Set, g *group.Group, now int64) (count, first uint64, err error) {
	t := g.Topic
	first = order.Endless
	note := func(off uint64, n uint64) {
		count += n
		first = min(first, off)
	}
	for _, dep := range order.SortedKeys(g.Parts) {
		p := g.Parts[dep]
		for off, looks := uint64(0), 2*group.SkipsMax; len(p.Open) > 0 && looks > 0; looks-- {
			b, i, after, err := gs.UnreadOf(g, dep, off, now)
			if err != nil {
				return 0, 0, err
			}
			if b == nil || b.Base+uint64(i) >= g.Next {
				break
			}
			for off = b.Base + uint64(i); off < min(b.End(), g.Next); off++ {
				i := uint32(off - b.Base)
				if b.Dep(i) == dep && b.Expiry(i) > now && !t.Removed(off) && p.Keeps(off) && g.Find(off) == nil && proto.Less(after, b.StreamOf(i)) {
					note(off, 1)
				}
			}
		}
	}
	n, at, err := countBacklog(gs.Topics, g, 2*group.SkipsMax, now)
	note(at, n)
	return count, first, err
}
