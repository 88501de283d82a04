package query

import (
	"time"

	"tercet.dev/tercet/engine/proto"
)

// Due tells a client of the virtual clock how far it may advance time.
type Due struct {
	// Since is that of the first answer of a series, so that all count leases from the same time. It is empty in the
	// first request.
	Since string
	// StepMin is how far the clock moves even if a timer is closer.
	StepMin time.Duration
}

func (r Due) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryDue, After: r.Since, Wait: r.StepMin}
}

func (Due) Unpack(q proto.Query) (Due, error) { return Due{Since: q.After, StepMin: q.Wait}, nil }

// NextDue is the answer to Due.
type NextDue struct {
	// If Timer is set, a message becomes deliverable to a long poll in WaitMillis.
	Timer      bool
	WaitMillis uint64
	// Firm is set if the clock must not move further than that, whatever StepMin is.
	Firm bool
	// Groups are those with long polls that have a deliverable or recently leased message.
	Groups []proto.GroupInfo
	Since  string
}

func (Due) PackAnswer(d NextDue) proto.Answer {
	a := proto.Answer{More: d.Firm, Groups: d.Groups, Last: d.Since}
	if d.Timer {
		a.Next = d.WaitMillis + 1
	}
	return a
}

func (Due) UnpackAnswer(a proto.Answer) (NextDue, error) {
	return NextDue{a.Next > 0, max(a.Next, 1) - 1, a.More, a.Groups, a.Last}, nil
}

// Awaited asks whether a long poll waits, or has waited, on a group.
type Awaited struct{ Topic, Group, Deployment string }

func (r Awaited) Pack() proto.Query {
	return proto.Query{Kind: proto.QueryDue, Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}
}

func (Awaited) Unpack(q proto.Query) (Awaited, error) {
	return Awaited{Topic: q.Topic, Group: q.Group, Deployment: q.Deployment}, nil
}

func (Awaited) PackAnswer(awaited bool) proto.Answer { return proto.Answer{More: awaited} }

func (Awaited) UnpackAnswer(a proto.Answer) (bool, error) { return a.More, nil }

// IsAwaited tells an Awaited from a Due, whose kind it shares.
func IsAwaited(q *proto.Query) bool { return q.Group != "" }
