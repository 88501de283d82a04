package query

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Message returns what a proto.ReceiveID would, without leasing the message. It ignores limits on leases.
type Message struct {
	Topic, Group, Deployment string
	ID                       proto.MessageID
}

func (r Message) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryMessage, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment, ID: r.ID}
}

func (Message) Unpack(q proto.Query) (Message, error) {
	return Message{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment, ID: q.ID}, nil
}

// A Lookup has the message, or the error result that the receive would get.
type Lookup struct {
	Message *proto.Delivery
	Refusal *proto.Result
}

func (Message) PackAnswer(l Lookup) proto.Answer {
	return proto.Answer{Messages: listOf(l.Message), Refusal: l.Refusal}
}

func (Message) UnpackAnswer(a proto.Answer) (Lookup, error) {
	return Lookup{first(a.Messages), a.Refusal}, nil
}

// Timeline returns a message's timeline in all groups of its topic.
type Timeline struct {
	Topic string
	ID    proto.MessageID
}

func (r Timeline) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryTimeline, Topic: r.Topic, ID: r.ID}
}

func (Timeline) Unpack(q proto.Query) (Timeline, error) {
	return Timeline{Topic: q.Topic, ID: q.ID}, nil
}

func (Timeline) PackAnswer(t *proto.Timeline) proto.Answer { return proto.Answer{Timeline: t} }

func (Timeline) UnpackAnswer(a proto.Answer) (*proto.Timeline, error) {
	if a.Timeline == nil {
		return nil, errs.Of(errs.MessageNotFound)
	}
	return a.Timeline, nil
}

// Verify reads a message from the node's disk, bypassing the caches. A delayed message is read through Pebble, which
// may serve it from memory.
type Verify struct {
	Topic string
	ID    proto.MessageID
}

func (r Verify) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryVerify, Topic: r.Topic, ID: r.ID}
}

func (Verify) Unpack(q proto.Query) (Verify, error) { return Verify{Topic: q.Topic, ID: q.ID}, nil }

// A Checksum is the answer to Verify.
type Checksum struct {
	State proto.MessageState
	Bytes int64
	CRC   uint32
}

func (Verify) PackAnswer(c Checksum) proto.Answer {
	return proto.Answer{Timeline: &proto.Timeline{State: c.State, Bytes: c.Bytes, CRC: c.CRC}}
}

func (Verify) UnpackAnswer(a proto.Answer) (Checksum, error) {
	t, err := Timeline{}.UnpackAnswer(a)
	if err != nil {
		return Checksum{}, err
	}
	return Checksum{t.State, t.Bytes, t.CRC}, nil
}
