package engine

import "tercet.dev/tercet/engine/internal/topic"

// undeliveredFrom is LiveFrom without the messages that the group has received by ID ahead of its cursor.
func undeliveredFrom(ts *topic.Set, g *group, off uint64, now int64) (uint64, error) {
	t := g.topic
	n, err := ts.LiveFrom(t, off, now)
	if err != nil || g.ahead == 0 {
		return n, err
	}
	ahead := uint64(0)
	for c := range g.chunksIn(off, t.Next) {
		if c.evicted() && c.base >= off && c.summary.current(now) && t.MarksIn(c.base, g.endOf(c)) == 0 {
			if k, ok := g.aheadIn(c); ok {
				ahead += uint64(k)
				continue
			}
		}
		g.eachIn(c, off, t.Next, func(at uint64, l *lease) {
			if !g.passed(at, l.dep) && l.expiry > now && !t.Removed(at) {
				ahead++
			}
		})
	}
	return n - min(ahead, n), nil
}
