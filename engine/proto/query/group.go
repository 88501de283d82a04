package query

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Group describes one consumer group.
type Group struct {
	Topic, Group string
	// If Deployment is set or the group is bound to one, Ready counts only that deployment's messages, in at most
	// 2000 blocks.
	Deployment string
	// DrainRate is the group's rate of first deliveries, in messages per 1000 seconds, or proto.DrainNone. If it is
	// set, the answer estimates Expiring.
	DrainRate uint64
}

func (r Group) Pack() proto.Query {
	return proto.Query{
		Kind: proto.QueryGroup, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment, DrainRate: r.DrainRate,
	}
}

func (Group) Unpack(q proto.Query) (Group, error) {
	return Group{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment, DrainRate: q.DrainRate}, nil
}

func (Group) PackAnswer(g proto.GroupInfo) proto.Answer {
	return proto.Answer{Groups: []proto.GroupInfo{g}}
}

func (Group) UnpackAnswer(a proto.Answer) (proto.GroupInfo, error) {
	if len(a.Groups) == 0 {
		return proto.GroupInfo{}, errs.Of(errs.GroupNotFound)
	}
	return a.Groups[0], nil
}

// GroupKeys returns a group's Max message keys with the most messages, and its Max most blocked keys.
type GroupKeys struct {
	Topic, Group string
	Max          int
}

func (r GroupKeys) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryGroupKeys, Topic: r.Topic, Group: r.Group, Max: r.Max}
}

func (GroupKeys) Unpack(q proto.Query) (GroupKeys, error) {
	return GroupKeys{Topic: q.Topic, Group: q.Group, Max: q.Max}, nil
}

// A KeySummary is the answer to GroupKeys.
type KeySummary struct {
	Keys []proto.GroupKey
	// Total is the number of keys that have messages. If Partial is set, it is an estimate.
	Total   uint64
	Partial bool
}

func (GroupKeys) PackAnswer(s KeySummary) proto.Answer {
	return proto.Answer{Keys: s.Keys, Next: s.Total, More: s.Partial}
}

func (GroupKeys) UnpackAnswer(a proto.Answer) (KeySummary, error) {
	return KeySummary{a.Keys, a.Next, a.More}, nil
}

// GroupLimit returns a group's settings, and whether a limit keeps it from receiving new messages.
type GroupLimit struct{ Topic, Group, Deployment string }

func (r GroupLimit) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryGroupLimit, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}
}

func (GroupLimit) Unpack(q proto.Query) (GroupLimit, error) {
	return GroupLimit{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment}, nil
}

// A Limit is the answer to GroupLimit.
type Limit struct {
	// Group has only the names, the resolved Settings and the Layers.
	Group *proto.GroupInfo
	// Refusal is the result that a receive would get at the limit, or nil.
	Refusal *proto.Result
}

func (GroupLimit) PackAnswer(l Limit) proto.Answer {
	return proto.Answer{Groups: listOf(l.Group), Refusal: l.Refusal}
}

func (GroupLimit) UnpackAnswer(a proto.Answer) (Limit, error) {
	return Limit{first(a.Groups), a.Refusal}, nil
}

// NewestUndelivered is GroupLimit, and also finds the newest message that the group has never received and could
// receive now.
type NewestUndelivered struct{ Topic, Group, Deployment string }

func (r NewestUndelivered) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryNewestUndelivered, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}
}

func (NewestUndelivered) Unpack(q proto.Query) (NewestUndelivered, error) {
	return NewestUndelivered{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment}, nil
}

// Undelivered is the answer to NewestUndelivered.
type Undelivered struct {
	Limit
	// Newest has no payload. It is nil if there is no such message, or the group is at its limit.
	Newest *proto.Delivery
}

func (NewestUndelivered) PackAnswer(u Undelivered) proto.Answer {
	a := GroupLimit{}.PackAnswer(u.Limit)
	if u.Newest != nil {
		a.Timeline = &proto.Timeline{Message: *u.Newest, State: proto.StateReady}
	}
	return a
}

func (NewestUndelivered) UnpackAnswer(a proto.Answer) (Undelivered, error) {
	limit, err := GroupLimit{}.UnpackAnswer(a)
	if a.Timeline == nil {
		return Undelivered{Limit: limit}, err
	}
	return Undelivered{limit, &a.Timeline.Message}, err
}

// Lease returns a group's current lease on the message at an offset.
type Lease struct {
	Topic, Group  string
	Offset        uint64
	MaxDeliveries int
}

func (r Lease) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryGrant, Topic: r.Topic, Group: r.Group, From: r.Offset, Max: r.MaxDeliveries}
}

func (Lease) Unpack(q proto.Query) (Lease, error) {
	return Lease{Topic: q.Topic, Group: q.Group, Offset: q.From, MaxDeliveries: q.Max}, nil
}

// A LeaseState is the answer to Lease.
type LeaseState struct {
	// Found is set if the message is leased, or is a dead letter whose last delivery can still be settled.
	Found bool
	// GroupTimeline has the state, the delivery count and the lease's times.
	proto.GroupTimeline
	// Now is the time of the answer, in Unix ms like the others.
	Now int64
	// Epoch is 0 unless the delivery can be settled.
	Epoch uint64
	// Exhausted is set if the lease is live, and the message was delivered more than MaxDeliveries times since its
	// last redrive.
	Exhausted bool
}

func (Lease) PackAnswer(l LeaseState) proto.Answer {
	a := proto.Answer{Next: l.Epoch, More: l.Exhausted}
	if l.Found {
		a.Timeline = &proto.Timeline{VisibleAt: l.Now, Groups: []proto.GroupTimeline{l.GroupTimeline}}
	}
	return a
}

func (Lease) UnpackAnswer(a proto.Answer) (LeaseState, error) {
	if a.Timeline == nil || len(a.Timeline.Groups) == 0 {
		return LeaseState{}, nil
	}
	return LeaseState{true, a.Timeline.Groups[0], a.Timeline.VisibleAt, a.Next, a.More}, nil
}
