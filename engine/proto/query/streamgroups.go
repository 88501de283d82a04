package query

import (
	"tercet.dev/tercet/engine/proto"
)

// StreamGroups is XINFO GROUPS.
type StreamGroups struct{ Key string }

func (r StreamGroups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryStreamGroups, Topic: r.Key, Stream: &proto.StreamQuery{}}
}

func (StreamGroups) Unpack(q proto.Query) (StreamGroups, error) {
	return StreamGroups{Key: q.Topic}, nil
}

func (StreamGroups) PackAnswer(groups []proto.StreamGroupInfo) proto.Answer {
	return StreamInfo{}.PackAnswer(&proto.StreamInfo{GroupCount: len(groups), Groups: groups})
}

func (StreamGroups) UnpackAnswer(a proto.Answer) ([]proto.StreamGroupInfo, error) {
	return orZero(results(&a).Info).Groups, nil
}

// StreamConsumers is XINFO CONSUMERS.
type StreamConsumers struct{ Key, Group string }

func (r StreamConsumers) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryStreamConsumers, Topic: r.Key, Group: r.Group, Stream: &proto.StreamQuery{}}
}

func (StreamConsumers) Unpack(q proto.Query) (StreamConsumers, error) {
	return StreamConsumers{Key: q.Topic, Group: q.Group}, nil
}

// GroupConsumers is the answer to StreamConsumers.
type GroupConsumers struct {
	proto.StreamGroupInfo
	// GroupCount is the stream's number of groups.
	GroupCount int
}

func (StreamConsumers) PackAnswer(g GroupConsumers) proto.Answer {
	groups := []proto.StreamGroupInfo{g.StreamGroupInfo}
	return StreamInfo{}.PackAnswer(&proto.StreamInfo{GroupCount: g.GroupCount, Groups: groups})
}

func (StreamConsumers) UnpackAnswer(a proto.Answer) (GroupConsumers, error) {
	info := orZero(results(&a).Info)
	return GroupConsumers{orZero(first(info.Groups)), info.GroupCount}, nil
}

// Pending is XPENDING without a range. Its answer has no Entries.
type Pending struct{ Key, Group string }

func (r Pending) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryPending, Topic: r.Key, Group: r.Group}
}

func (Pending) Unpack(q proto.Query) (Pending, error) {
	return Pending{Key: q.Topic, Group: q.Group}, nil
}

func (Pending) PackAnswer(p proto.PendingInfo) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Pending: &p}}
}

func (Pending) UnpackAnswer(a proto.Answer) (proto.PendingInfo, error) {
	return orZero(results(&a).Pending), nil
}

// PendingRange is XPENDING with a range: up to Count pending entries from Start to End that have been idle for at
// least MinIdle ms. An empty Consumer stands for all.
type PendingRange struct {
	Key, Group, Consumer string
	Start, End           proto.StreamID
	Count                uint64
	MinIdle              int64
}

func (r PendingRange) Pack() proto.Query {
	s := &proto.StreamQuery{Consumer: r.Consumer, Start: r.Start, End: r.End, Count: r.Count, MinIdle: r.MinIdle}
	return proto.Query{Kind: proto.QueryPendingRange, Topic: r.Key, Group: r.Group, Stream: s}
}

func (PendingRange) Unpack(q proto.Query) (PendingRange, error) {
	s := arguments(&q)
	return PendingRange{
		Key: q.Topic, Group: q.Group, Consumer: s.Consumer, Start: s.Start, End: s.End, Count: s.Count,
		MinIdle: s.MinIdle,
	}, nil
}

func (PendingRange) PackAnswer(entries []proto.PendingEntry) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Pending: &proto.PendingInfo{Entries: entries}}}
}

func (PendingRange) UnpackAnswer(a proto.Answer) ([]proto.PendingEntry, error) {
	return orZero(results(&a).Pending).Entries, nil
}

// StreamDeadLetters lists up to Count of a group's dead letters as stream entries, from an offset.
type StreamDeadLetters struct {
	Key, Group  string
	From, Count uint64
}

func (r StreamDeadLetters) Pack() proto.Query {
	s := &proto.StreamQuery{Cursor: r.From, Count: r.Count}
	return proto.Query{Kind: proto.QueryStreamParked, Topic: r.Key, Group: r.Group, Stream: s}
}

func (StreamDeadLetters) Unpack(q proto.Query) (StreamDeadLetters, error) {
	s := arguments(&q)
	return StreamDeadLetters{Key: q.Topic, Group: q.Group, From: s.Cursor, Count: s.Count}, nil
}

// A DeadEntryPage is the answer to StreamDeadLetters.
type DeadEntryPage struct {
	Entries []proto.ParkedEntry
	// Next is the From of the next page, or 0 at the end.
	Next uint64
}

func (StreamDeadLetters) PackAnswer(p DeadEntryPage) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Parked: p.Entries, Next: p.Next}}
}

func (StreamDeadLetters) UnpackAnswer(a proto.Answer) (DeadEntryPage, error) {
	s := results(&a)
	return DeadEntryPage{s.Parked, s.Next}, nil
}
