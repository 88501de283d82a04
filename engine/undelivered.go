package engine

import "tercet.dev/tercet/internal/errs"

// undeliveredAnswer answers QueryGroupLimit and QueryNewestUndelivered.
func (e *Engine) undeliveredAnswer(t *topic, q *Query, now int64) (a Answer, err error) {
	g := t.groups[q.Group]
	switch {
	case g == nil:
		return a, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
	case !e.roomAt(g, now):
		a.Refusal = &Result{Code: errs.UnsettledLimit}
	case q.Kind == QueryNewestUndelivered && !g.paused():
		a.Story, err = e.newestUndelivered(g, deployment(g.named(q.Deployment)), now)
	}
	return a, err
}

// newestUndelivered finds the last message that the group has never received and could receive now. The log can only be
// searched forwards, so it bisects the offsets.
func (e *Engine) newestUndelivered(g *group, dep uint64, now int64) (*Story, error) {
	if byKey(&g.settings) {
		return e.newestKeyed(g, dep, now), nil
	}
	var newest *Story
	for low, high, from := uint64(0), g.topic.next, uint64(0); low < high; from = low + (high-low)/2 {
		var b *block
		var i uint32
		var err error
		if dep == 0 {
			b, i, err = e.fresh(g, max(from, g.next), now, false)
		} else {
			b, i, err = e.freshFrom(g, dep, from, high, now)
		}
		if err != nil {
			return nil, err
		}
		if b == nil || b.base+uint64(i) >= high || g.held(b, i) > now || dep == 0 && (g.skips(b, i) > 0 || g.find(b.base+uint64(i)) != nil) {
			high = from
			continue
		}
		newest = &Story{Message: e.stored1(g.topic, g, b, i), State: StateReady}
		low = b.base + uint64(i) + 1
	}
	return newest, nil
}
