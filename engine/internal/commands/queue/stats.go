package queue

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// AppendStats appends the counters of those of the given topics that still exist.
func AppendStats(gs *group.Set, topics []proto.TopicStats, incs []uint64, now int64) (_ []proto.TopicStats, err error) {
	defer gs.Store.RecoverPageFault(&err)
	now = max(now, gs.Store.Stamp.Cluster)
	for _, inc := range incs {
		t := gs.Topics.ByInc[inc]
		if t == nil || gs.Store.Hidden(t.Name) {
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

// StatsOf returns the counters of one topic and its groups, and the wall time at cluster time now.
func StatsOf(gs *group.Set, topic string, now int64) (s proto.TopicStats, wall int64, err error) {
	defer gs.Store.RecoverPageFault(&err)
	t := gs.Topics.ByName[topic]
	if t == nil {
		return s, 0, errs.New(errs.TopicNotFound, "topic %q not found", topic)
	}
	now = max(now, gs.Store.Stamp.Cluster)
	s, err = topicStats(gs, t, now)
	return s, gs.Store.WallAt(now), err
}

func topicStats(gs *group.Set, t *topic.Topic, now int64) (proto.TopicStats, error) {
	s := proto.TopicStats{Name: t.Name, Incarnation: t.Inc, Published: t.Published(), Delayed: t.Delayed(), Paused: t.Settings.Paused,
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

// OldestOffset returns the offset of a group's oldest unacknowledged message, dead letters aside, or its cursor if it has none.
func OldestOffset(gs *group.Set, topic, groupName string, now int64) (_ uint64, err error) {
	defer gs.Store.RecoverPageFault(&err)
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[groupName] == nil {
		return 0, errs.New(errs.GroupNotFound, "consumer group %q not found", groupName)
	}
	g := group.Of(t).ByName[groupName]
	now = max(now, gs.Store.Stamp.Cluster)
	_, ready, err := backlog.ReadyOfAll(gs, g, now)
	return min(ready, g.Cursors.Next(), g.At(now).Tally(new(proto.GroupInfo), "")), err
}
