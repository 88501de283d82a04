package engine

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/internal/errs"
)

// TopicStats are the counters of a topic and of its groups.
type TopicStats struct {
	Name        string
	Incarnation uint64
	// Published counts all messages ever published, Delayed those that are not visible yet.
	Published, Delayed uint64
	Paused             bool
	// Groups are sorted by name.
	Groups []GroupInfo
}

// Stats returns the counters of all topics, in no particular order, and the wall time in Unix ms that corresponds to cluster time now.
// Apply may run between batches of topics, so the result is not a consistent snapshot.
func (e *Engine) Stats(now int64) (topics []TopicStats, wall int64, err error) {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if err := e.Err(); err != nil {
		return nil, 0, err
	}
	e.mu.RLock()
	incs := make([]uint64, 0, len(e.byInc))
	for inc := range e.byInc {
		incs = append(incs, inc)
	}
	wall = e.wallAt(max(now, e.stamp.Cluster))
	e.mu.RUnlock()
	topics = make([]TopicStats, 0, len(incs))
	for batch := range slices.Chunk(incs, totalsTopics) {
		if topics, err = e.appendStats(topics, batch, now); err != nil {
			return nil, 0, err
		}
	}
	return topics, wall, nil
}

func (e *Engine) appendStats(topics []TopicStats, incs []uint64, now int64) (_ []TopicStats, err error) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	defer e.recoverPageFault(&err)
	now = max(now, e.stamp.Cluster)
	for _, inc := range incs {
		t := e.byInc[inc]
		if t == nil || e.hidden(t.name) {
			continue // t is nil if it was deleted since the previous batch
		}
		s, err := e.topicStats(t, now)
		if err != nil {
			return nil, err
		}
		topics = append(topics, s)
	}
	return topics, nil
}

// StatsOf is Stats for one topic.
func (e *Engine) StatsOf(topic string, now int64) (s TopicStats, wall int64, err error) {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if err := e.Err(); err != nil {
		return s, 0, err
	}
	e.mu.RLock()
	defer e.mu.RUnlock()
	defer e.recoverPageFault(&err)
	t := e.topics[topic]
	if t == nil {
		return s, 0, errs.New(errs.TopicNotFound, "topic %q not found", topic)
	}
	now = max(now, e.stamp.Cluster)
	s, err = e.topicStats(t, now)
	return s, e.wallAt(now), err
}

func (e *Engine) topicStats(t *topic, now int64) (TopicStats, error) {
	s := TopicStats{Name: t.name, Incarnation: t.inc, Published: t.published, Delayed: t.delayed, Paused: t.settings.Paused,
		Groups: make([]GroupInfo, 0, len(t.groups))}
	for _, g := range t.groups {
		info, err := e.groupInfo(g, "", now)
		if err != nil {
			return s, err
		}
		s.Groups = append(s.Groups, info)
	}
	slices.SortFunc(s.Groups, func(a, b GroupInfo) int { return cmp.Compare(a.Name, b.Name) })
	return s, nil
}

// OldestOffset returns the offset of a group's oldest unacknowledged message, dead letters aside, or the group's position if it has none.
func (e *Engine) OldestOffset(topic, group string, now int64) (uint64, error) {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if err := e.Err(); err != nil {
		return 0, err
	}
	e.mu.RLock()
	defer e.mu.RUnlock()
	t := e.topics[topic]
	if t == nil || t.groups[group] == nil {
		return 0, errs.New(errs.GroupNotFound, "consumer group %q not found", group)
	}
	g := t.groups[group]
	now = max(now, e.stamp.Cluster)
	_, ready, err := e.readyOfAll(g, now)
	return min(ready, g.next, g.tally(new(GroupInfo), 0, now)), err
}

// ConsumerStats describes one consumer of a group.
type ConsumerStats struct {
	// Name is a Valkey consumer's name or, with HTTP set, a token name, client address or subscription ID.
	Name string
	HTTP bool
	// Inflight counts the messages it holds. LastAt is its latest activity in Unix ms.
	Inflight uint64
	LastAt   int64
}

// Consumers lists the consumers of each group of a topic, by group name. HTTP consumers are not replicated state: they come from the
// latest deliveries that this node has applied since it started.
func (e *Engine) Consumers(topic string, now int64) map[string][]ConsumerStats {
	e.mu.RLock()
	defer e.mu.RUnlock()
	t := e.topics[topic]
	if t == nil {
		return nil
	}
	now = max(now, e.stamp.Cluster)
	out := make(map[string][]ConsumerStats, len(t.groups))
	for key, c := range e.httpConsumers(t, now) {
		out[key.Group] = append(out[key.Group], *c)
	}
	for name, g := range t.groups {
		if len(g.consumers) > 0 {
			for _, c := range e.consumerFacts(g, now) {
				if c.Name != HTTPConsumer {
					out[name] = append(out[name], ConsumerStats{Name: c.Name, Inflight: c.Pending, LastAt: c.SeenAt})
				}
			}
		}
		slices.SortFunc(out[name], func(a, b ConsumerStats) int { return cmp.Compare(a.Name, b.Name) })
	}
	return out
}

type consumerKey struct{ Group, Name string }

func (e *Engine) httpConsumers(t *topic, now int64) map[consumerKey]*ConsumerStats {
	found := make(map[consumerKey]*ConsumerStats)
	var g *group
	var c *ConsumerStats
	var previous *pastLease
	for i := range e.past.last {
		p := &e.past.last[i]
		if p.by == nil {
			continue
		}
		if previous == nil || p.group != previous.group || p.by != previous.by { // consecutive leases usually come from one receive, so reuse the lookup
			previous = p
			if g = t.byInc[p.group]; g != nil {
				key := consumerKey{g.name, *p.by}
				if c = found[key]; c == nil {
					c = &ConsumerStats{Name: *p.by, HTTP: true}
					found[key] = c
				}
			}
		}
		if g == nil {
			continue
		}
		granted := p.granted
		if p.until == 0 {
			l := g.find(p.off)
			if l == nil || l.epoch != p.epoch {
				continue
			}
			granted = l.granted
			if l.state == leased && l.deadline > now {
				c.Inflight++
			}
		}
		c.LastAt = max(c.LastAt, e.wallAt(granted))
	}
	return found
}
