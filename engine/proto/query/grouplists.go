package query

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// A GroupPage is sorted by topic and name.
type GroupPage struct {
	Groups []proto.GroupInfo
	// More is set if the list continues after the last group.
	More bool
}

// byName is embedded in the requests whose answer is a GroupPage.
type byName struct{}

func (byName) PackAnswer(p GroupPage) proto.Answer {
	return proto.Answer{Groups: p.Groups, More: p.More}
}

func (byName) UnpackAnswer(a proto.Answer) (GroupPage, error) {
	return GroupPage{a.Groups, a.More}, nil
}

// Groups lists the groups of a topic whose names sort above After.
type Groups struct {
	byName
	Topic, After string
	Max          int
}

func (r Groups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryGroups, Topic: r.Topic, After: r.After, Max: r.Max}
}

func (Groups) Unpack(q proto.Query) (Groups, error) {
	return Groups{Topic: q.Topic, After: q.After, Max: q.Max}, nil
}

// AllGroups lists the groups of all topics that follow the group After of Topic.
type AllGroups struct {
	byName
	Topic, After string
	Max          int
}

func (r AllGroups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryAllGroups, Topic: r.Topic, After: r.After, Max: r.Max}
}

func (AllGroups) Unpack(q proto.Query) (AllGroups, error) {
	return AllGroups{Topic: q.Topic, After: q.After, Max: q.Max}, nil
}

// Backlogs is Groups, except that Ready counts past a group's default deployment.
type Backlogs struct {
	Topic, After string
	Max          int
}

func (r Backlogs) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryBacklogs, Topic: r.Topic, After: r.After, Max: r.Max}
}

func (Backlogs) Unpack(q proto.Query) (Backlogs, error) {
	return Backlogs{Topic: q.Topic, After: q.After, Max: q.Max}, nil
}

// A BacklogPage is the answer to Backlogs.
type BacklogPage struct {
	GroupPage
	// Restorable says, for each group, whether it has no application and has set messages aside.
	Restorable []bool
}

func (Backlogs) PackAnswer(p BacklogPage) proto.Answer {
	var marks []byte
	for _, restorable := range p.Restorable {
		marks = codec.AppendBool(marks, restorable)
	}
	return proto.Answer{Groups: p.Groups, More: p.More, Last: string(marks)}
}

func (Backlogs) UnpackAnswer(a proto.Answer) (BacklogPage, error) {
	if len(a.Last) != len(a.Groups) {
		return BacklogPage{}, malformedAnswer()
	}
	p := BacklogPage{Groups: a.Groups, More: a.More}
	for _, mark := range []byte(a.Last) {
		p.Restorable = append(p.Restorable, mark == 1)
	}
	return p, nil
}

// A GroupScan is a page of the groups of all topics, in order of creation.
type GroupScan struct {
	Groups []proto.GroupInfo
	// Next is the From of the next page, or 0 at the end.
	Next uint64
}

// byCreation is embedded in the requests whose answer is a GroupScan.
type byCreation struct{}

func (byCreation) PackAnswer(p GroupScan) proto.Answer {
	return proto.Answer{Groups: p.Groups, Next: p.Next, More: p.Next != 0}
}

func (byCreation) UnpackAnswer(a proto.Answer) (GroupScan, error) {
	return GroupScan{a.Groups, a.Next}, nil
}

// OverriddenGroups lists the groups that have settings imposed by push subscriptions. They have only their names and,
// with a roster, their Layers.
type OverriddenGroups struct {
	byCreation
	From uint64
	Max  int
}

func (r OverriddenGroups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryOverriddenGroups, From: r.From, Max: r.Max}
}

func (OverriddenGroups) Unpack(q proto.Query) (OverriddenGroups, error) {
	return OverriddenGroups{From: q.From, Max: q.Max}, nil
}

// AbandonedGroups is OverriddenGroups for the groups that have had no consumer since their last subscription was
// deleted.
type AbandonedGroups struct {
	byCreation
	From uint64
	Max  int
}

func (r AbandonedGroups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryAbandonedGroups, From: r.From, Max: r.Max}
}

func (AbandonedGroups) Unpack(q proto.Query) (AbandonedGroups, error) {
	return AbandonedGroups{From: q.From, Max: q.Max}, nil
}

// AnnouncingGroups lists the groups with a deadLetterTopic that need an Announced command. Their Parked counts only
// the unannounced dead letters. It is for a node's own engine, and leaves out the dead letters that it has not folded
// yet.
type AnnouncingGroups struct {
	byCreation
	From uint64
	Max  int
}

func (r AnnouncingGroups) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryAnnouncing, From: r.From, Max: r.Max}
}

func (AnnouncingGroups) Unpack(q proto.Query) (AnnouncingGroups, error) {
	return AnnouncingGroups{From: q.From, Max: q.Max}, nil
}
