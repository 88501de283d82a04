package engine

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/backlog"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
)

// stats implements Engine.Stats.
func stats(gs *group.Set, now int64) (topics []proto.TopicStats, wall int64, err error) {
	gs.DBMu.RLock()
	defer gs.DBMu.RUnlock()
	if err := gs.Err(); err != nil {
		return nil, 0, err
	}
	gs.Mu.RLock()
	incs := make([]uint64, 0, len(gs.Topics.ByInc))
	for inc := range gs.Topics.ByInc {
		incs = append(incs, inc)
	}
	wall = gs.WallAt(max(now, gs.Stamp.Cluster))
	gs.Mu.RUnlock()
	topics = make([]proto.TopicStats, 0, len(incs))
	for batch := range slices.Chunk(incs, totalsTopics) {
		if topics, err = appendStats(gs, topics, batch, now); err != nil {
			return nil, 0, err
		}
	}
	return topics, wall, nil
}

func appendStats(gs *group.Set, topics []proto.TopicStats, incs []uint64, now int64) (_ []proto.TopicStats, err error) {
	gs.Mu.RLock()
	defer gs.Mu.RUnlock()
	defer gs.RecoverPageFault(&err)
	now = max(now, gs.Stamp.Cluster)
	for _, inc := range incs {
		t := gs.Topics.ByInc[inc]
		if t == nil || gs.Hidden(t.Name) {
			continue // t is nil if it was deleted since the previous batch
		}
		s, err := topicStats(gs, t, now)
		if err != nil {
			return nil, err
		}
		topics = append(topics, s)
	}
	return topics, nil
}

// statsOf implements Engine.StatsOf.
func statsOf(gs *group.Set, topic string, now int64) (s proto.TopicStats, wall int64, err error) {
	gs.DBMu.RLock()
	defer gs.DBMu.RUnlock()
	if err := gs.Err(); err != nil {
		return s, 0, err
	}
	gs.Mu.RLock()
	defer gs.Mu.RUnlock()
	defer gs.RecoverPageFault(&err)
	t := gs.Topics.ByName[topic]
	if t == nil {
		return s, 0, errs.New(errs.TopicNotFound, "topic %q not found", topic)
	}
	now = max(now, gs.Stamp.Cluster)
	s, err = topicStats(gs, t, now)
	return s, gs.WallAt(now), err
}

func topicStats(gs *group.Set, t *topic.Topic, now int64) (proto.TopicStats, error) {
	s := proto.TopicStats{Name: t.Name, Incarnation: t.Inc, Published: t.Published, Delayed: t.Delayed, Paused: t.Settings.Paused,
		Groups: make([]proto.GroupInfo, 0, len(group.Of(t).ByName))}
	for _, g := range group.Of(t).ByName {
		info, err := groupInfo(gs, g, "", now)
		if err != nil {
			return s, err
		}
		s.Groups = append(s.Groups, info)
	}
	slices.SortFunc(s.Groups, func(a, b proto.GroupInfo) int { return cmp.Compare(a.Name, b.Name) })
	return s, nil
}

// oldestOffset implements Engine.OldestOffset.
func oldestOffset(gs *group.Set, topic, groupName string, now int64) (uint64, error) {
	gs.DBMu.RLock()
	defer gs.DBMu.RUnlock()
	if err := gs.Err(); err != nil {
		return 0, err
	}
	gs.Mu.RLock()
	defer gs.Mu.RUnlock()
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[groupName] == nil {
		return 0, errs.New(errs.GroupNotFound, "consumer group %q not found", groupName)
	}
	g := group.Of(t).ByName[groupName]
	now = max(now, gs.Stamp.Cluster)
	_, ready, err := backlog.ReadyOfAll(gs, g, now)
	return min(ready, g.Next, g.Tally(new(proto.GroupInfo), 0, now)), err
}

// consumers implements Engine.Consumers.
func consumers(gs *group.Set, topic string, now int64) map[string][]proto.ConsumerStats {
	gs.Mu.RLock()
	defer gs.Mu.RUnlock()
	t := gs.Topics.ByName[topic]
	if t == nil {
		return nil
	}
	now = max(now, gs.Stamp.Cluster)
	out := make(map[string][]proto.ConsumerStats, len(group.Of(t).ByName))
	for key, c := range httpConsumers(gs, t, now) {
		out[key.Group] = append(out[key.Group], *c)
	}
	for name, g := range group.Of(t).ByName {
		if len(g.Consumers) > 0 {
			for _, c := range gs.ConsumerInfos(g, now) {
				if c.Name != proto.HTTPConsumer {
					out[name] = append(out[name], proto.ConsumerStats{Name: c.Name, Inflight: c.Pending, LastAt: c.SeenAt})
				}
			}
		}
		slices.SortFunc(out[name], func(a, b proto.ConsumerStats) int { return cmp.Compare(a.Name, b.Name) })
	}
	return out
}

type consumerKey struct{ Group, Name string }

func httpConsumers(gs *group.Set, t *topic.Topic, now int64) map[consumerKey]*proto.ConsumerStats {
	found := make(map[consumerKey]*proto.ConsumerStats)
	var g *group.Group
	var c *proto.ConsumerStats
	var previous *group.PastLease
	for i := range gs.Past.Last {
		p := &gs.Past.Last[i]
		if p.By == nil {
			continue
		}
		if previous == nil || p.Group != previous.Group || p.By != previous.By { // consecutive leases usually come from one receive, so reuse the lookup
			previous = p
			if g = group.Of(t).ByInc[p.Group]; g != nil {
				key := consumerKey{g.Name, *p.By}
				if c = found[key]; c == nil {
					c = &proto.ConsumerStats{Name: *p.By, HTTP: true}
					found[key] = c
				}
			}
		}
		if g == nil {
			continue
		}
		granted := p.Granted
		if p.Until == 0 {
			l := g.Find(p.Off)
			if l == nil || l.Epoch != p.Epoch {
				continue
			}
			granted = l.Granted
			if l.State == group.Leased && l.Deadline > now {
				c.Inflight++
			}
		}
		c.LastAt = max(c.LastAt, gs.WallAt(granted))
	}
	return found
}
