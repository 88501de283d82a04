package query

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Topic describes one topic.
type Topic struct{ Name string }

func (r Topic) Pack() proto.Query { return proto.Query{Kind: proto.QueryTopic, Topic: r.Name} }

func (Topic) Unpack(q proto.Query) (Topic, error) { return Topic{Name: q.Topic}, nil }

func (Topic) PackAnswer(t proto.TopicInfo) proto.Answer {
	return proto.Answer{Topics: []proto.TopicInfo{t}}
}

func (Topic) UnpackAnswer(a proto.Answer) (proto.TopicInfo, error) {
	if len(a.Topics) == 0 {
		return proto.TopicInfo{}, errs.Of(errs.TopicNotFound)
	}
	return a.Topics[0], nil
}

// Topics lists the topics whose names sort above After.
type Topics struct {
	After string
	Max   int
}

func (r Topics) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryTopics, After: r.After, Max: r.Max}
}

func (Topics) Unpack(q proto.Query) (Topics, error) { return Topics{After: q.After, Max: q.Max}, nil }

// A TopicPage is sorted by name.
type TopicPage struct {
	Topics []proto.TopicInfo
	// More is set if the list continues after the last name.
	More bool
}

func (Topics) PackAnswer(p TopicPage) proto.Answer {
	return proto.Answer{Topics: p.Topics, More: p.More}
}

func (Topics) UnpackAnswer(a proto.Answer) (TopicPage, error) {
	return TopicPage{a.Topics, a.More}, nil
}

// Locate looks for the topic that has a message, in one page of topics. Releases up to 0.11.0 refuse it.
type Locate struct {
	ID   proto.MessageID
	From uint64
}

func (r Locate) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryLocate, ID: r.ID, From: r.From}
}

func (Locate) Unpack(q proto.Query) (Locate, error) { return Locate{ID: q.ID, From: q.From}, nil }

// Located is the answer to Locate.
type Located struct {
	Found bool
	Topic string
	// Next is the From of the next page, or 0 at the end.
	Next uint64
}

func (Locate) PackAnswer(l Located) proto.Answer {
	if l.Found {
		return proto.Answer{Topics: []proto.TopicInfo{{Name: l.Topic}}, Next: l.Next}
	}
	return proto.Answer{Next: l.Next}
}

func (Locate) UnpackAnswer(a proto.Answer) (Located, error) {
	if len(a.Topics) > 0 {
		return Located{Found: true, Topic: a.Topics[0].Name, Next: a.Next}, nil
	}
	return Located{Next: a.Next}, nil
}
