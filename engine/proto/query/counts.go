package query

import (
	"encoding/json"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
)

// A Count is the number of messages in one page of a search.
type Count struct {
	Count uint64
	// Next is the From of the next page, or 0 at the end.
	Next uint64
}

// DelayedCount counts a deployment's delayed messages in a topic. With a group, it leaves out those that the group
// will set aside.
type DelayedCount struct {
	Topic, Group, Deployment string
	From                     uint64
}

func (r DelayedCount) Pack() proto.Query {
	return proto.Query{
		Kind: proto.QueryDelayedOf, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment, From: r.From,
	}
}

func (DelayedCount) Unpack(q proto.Query) (DelayedCount, error) {
	return DelayedCount{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment, From: q.From}, nil
}

func (r DelayedCount) PackAnswer(c Count) proto.Answer {
	return proto.Answer{Topics: []proto.TopicInfo{{Name: r.Topic, Delayed: c.Count}}, Next: c.Next}
}

func (DelayedCount) UnpackAnswer(a proto.Answer) (Count, error) {
	c := Count{Next: a.Next}
	if len(a.Topics) > 0 {
		c.Count = a.Topics[0].Delayed
	}
	return c, nil
}

// Overlap counts the messages of a deployment that a group would deliver although another group has handled them.
type Overlap struct {
	Topic, Group, Deployment string
	inventory.Overlap
	From uint64
}

func (r Overlap) Pack() proto.Query {
	return proto.Query{
		Kind: proto.QueryOverlap, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment, From: r.From,
		Key: jsonText(packedOverlap{Overlap: r.Overlap}),
	}
}

func (Overlap) Unpack(q proto.Query) (Overlap, error) {
	packed, err := fromJSON[packedOverlap](q.Key, malformedQuery)
	return Overlap{q.Topic, q.Group, q.Deployment, packed.Overlap, q.From}, err
}

func (Overlap) PackAnswer(c Count) proto.Answer {
	return proto.Answer{Last: jsonText(packedOverlapCount{Overlap: c.Count}), Next: c.Next}
}

func (Overlap) UnpackAnswer(a proto.Answer) (Count, error) {
	packed, err := fromJSON[packedOverlapCount](a.Last, malformedAnswer)
	return Count{packed.Overlap, a.Next}, err
}

// An Overlap travels as an empty Deployments with one more member, and so does its answer.
type (
	packedOverlap struct {
		inventory.Request
		Overlap inventory.Overlap
	}
	packedOverlapCount struct {
		inventory.Page
		Overlap uint64 `json:",omitempty"`
	}
)

// Deployments finds the messages that deployments have left.
type Deployments struct{ inventory.Request }

func (r Deployments) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryDeployments, Key: jsonText(r.Request)}
}

func (Deployments) Unpack(q proto.Query) (Deployments, error) {
	return fromJSON[Deployments](q.Key, malformedQuery)
}

func (Deployments) PackAnswer(p inventory.Page) proto.Answer { return proto.Answer{Last: jsonText(p)} }

func (Deployments) UnpackAnswer(a proto.Answer) (inventory.Page, error) {
	return fromJSON[inventory.Page](a.Last, malformedAnswer)
}

func jsonText(v any) string {
	text, _ := json.Marshal(v) // plain data
	return string(text)
}

// fromJSON takes an empty text for the zero value, which is the answer of cells that all lack the topic.
func fromJSON[T any](text string, malformed func() error) (v T, _ error) {
	if text != "" && json.Unmarshal([]byte(text), &v) != nil {
		return *new(T), malformed()
	}
	return v, nil
}
