package engine

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/topic"
)

// undeliveredFrom is LiveFrom without the messages that the group has received by ID ahead of its cursor.
func undeliveredFrom(ts *topic.Set, g *group.Group, off uint64, now int64) (uint64, error) {
	t := g.Topic
	n, err := ts.LiveFrom(t, off, now)
	if err != nil || g.Ahead == 0 {
		return n, err
	}
	ahead := uint64(0)
	for c := range g.ChunksIn(off, t.Next) {
		if c.Evicted() && c.Base >= off && c.Summary.Current(now) && t.MarksIn(c.Base, g.EndOf(c)) == 0 {
			if k, ok := g.AheadIn(c); ok {
				ahead += uint64(k)
				continue
			}
		}
		g.EachIn(c, off, t.Next, func(at uint64, l *group.Lease) {
			if !g.Passed(at, l.Dep) && l.Expiry > now && !t.Removed(at) {
				ahead++
			}
		})
	}
	return n - min(ahead, n), nil
}
