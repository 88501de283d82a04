package engine

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// Message counts exclude expired and removed messages, even those after a live one. If a topic's messages expire out of order
// (topic.mixed), counting reads every block header, so countChunk caches the result per chunk of offsets.

// liveFrom counts the messages that are live at now, from off to the end of the topic. The message at off must be live.
func (ts *topicState) liveFrom(t *topic, off uint64, now int64) (uint64, error) {
	if !t.mixed {
		return t.next - off - t.marksIn(off, t.next), nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	total := uint64(0)
	for key := off >> store.ChunkShift; key<<store.ChunkShift < t.next; key++ {
		n, err := ts.countChunk(t, key, now)
		if err != nil {
			return 0, err
		}
		if from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next); off > from {
			if n == to-from {
				n = to - off
			} else {
				c, err := ts.countRange(t, off, to, now)
				if err != nil {
					return 0, err
				}
				n = c.n
			}
		}
		total += n
	}
	return total, nil
}

// undeliveredFrom is liveFrom without the messages that the group has received by ID ahead of its cursor.
func undeliveredFrom(ts *topicState, g *group, off uint64, now int64) (uint64, error) {
	t := g.topic
	n, err := ts.liveFrom(t, off, now)
	if err != nil || g.ahead == 0 {
		return n, err
	}
	ahead := uint64(0)
	for c := range g.chunksIn(off, t.next) {
		if c.evicted() && c.base >= off && c.summary.current(now) && t.marksIn(c.base, g.endOf(c)) == 0 {
			if k, ok := g.aheadIn(c); ok {
				ahead += uint64(k)
				continue
			}
		}
		g.eachIn(c, off, t.next, func(at uint64, l *lease) {
			if !g.passed(at, l.dep) && l.expiry > now && !t.removed(at) {
				ahead++
			}
		})
	}
	return n - min(ahead, n), nil
}

// depthBound records a topic's live message count and its next offset at that moment. Only publishing raises the count, so the pair
// gives an upper bound at any later time.
type depthBound struct{ live, next uint64 }

// depth returns the number of live messages from first, which must be live. It returns a cheap upper bound instead if that bound is at
// most enough. Only Apply may call it.
func (ts *topicState) depth(t *topic, first, enough uint64) (uint64, error) {
	if bound := min(t.next-first, t.depth.live+t.next-t.depth.next); bound <= enough {
		return bound, nil
	}
	n, err := ts.liveFrom(t, first, ts.Stamp.Cluster)
	if err == nil {
		t.depth = depthBound{n, t.next}
	}
	return n, err
}

// warmCounts fills the count caches of the topics that a query will count. It locks once per chunk, so that Apply is not blocked while
// the headers of a large backlog are read. The caller holds DBMu.
func (ts *topicState) warmCounts(q *proto.Query) {
	var topics []*topic
	add := func(t *topic) {
		if t != nil && t.mixed && t.next-max(t.first, t.gone) > store.ChunkMask {
			topics = append(topics, t)
		}
	}
	ts.Mu.RLock()
	switch q.Kind {
	case proto.QueryTopic, proto.QueryGroup, proto.QueryGroups:
		add(ts.topics[q.Topic])
	case proto.QueryTopics:
		for _, t := range ts.topics {
			add(t)
		}
	}
	ts.Mu.RUnlock()
	for _, t := range topics {
		for key, more := uint64(0), true; more; key++ {
			ts.Mu.RLock()
			key = max(key, max(t.first, t.gone)>>store.ChunkShift)
			if more = ts.DB != nil && ts.byInc[t.inc] == t && key<<store.ChunkShift < t.next; more {
				ts.countMu.Lock()
				_, err := ts.countChunk(t, key, max(q.Now, ts.Stamp.Cluster))
				ts.countMu.Unlock()
				more = err == nil // the query will hit the same error and report it
			}
			ts.Mu.RUnlock()
		}
	}
}
