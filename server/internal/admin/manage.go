package admin

import (
	"context"
	"strconv"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// startChoices is the error message for an invalid start position.
const startChoices = `at must be "beginning", "end", "time", "message" or "id"`

// parseStart parses a start position in the request's topic.
func parseStart(ctx context.Context, x *request.Context, w wire.Start) (s proto.Start, e *errs.Error) {
	if w.Time != "" && w.At != "time" || w.ID != "" && w.At != "id" && w.At != "message" {
		return s, errs.New(errs.InvalidBody, `time needs "at": "time", and id needs "at": "message" or "id"`)
	}
	switch w.At {
	case "", "beginning":
		s.Kind = proto.StartBeginning
	case "end":
		s.Kind = proto.StartEnd
	case "time":
		s.Kind = proto.StartTime
		s.Time, e = parseTime("time", w.Time)
		if e == nil && s.Time == 0 {
			e = errs.New(errs.InvalidBody, "time is missing")
		}
	case "message":
		s.Kind = proto.StartID
		s.ID, e = beforeMessage(ctx, x, w.ID)
	case "id":
		s.Kind = proto.StartID
		ms, seq, _ := strings.Cut(w.ID, "-")
		var err1, err2 error
		s.ID.Ms, err1 = strconv.ParseUint(ms, 10, 64)
		if seq != "" {
			s.ID.Seq, err2 = strconv.ParseUint(seq, 10, 64)
		}
		if err1 != nil || err2 != nil {
			e = errs.New(errs.InvalidBody, "id must be a stream ID such as 1767225600123-0")
		}
	default:
		e = errs.New(errs.InvalidBody, startChoices)
	}
	return s, e
}

// beforeMessage returns the stream ID just before a message, so that a group that starts there receives the message first.
func beforeMessage(ctx context.Context, x *request.Context, text string) (at proto.StreamID, e *errs.Error) {
	id, _, e := x.ParseMessageID(text)
	if e != nil {
		return at, e
	}
	timeline, e := x.Query(ctx, query.Timeline{Topic: x.Topic, ID: id.Original()})
	switch {
	case e != nil:
		return at, e
	case timeline.State == proto.StateReplaced:
		return at, errs.Of(errs.MessageNotFound)
	case timeline.State == proto.StateDelayed:
		return at, errs.New(errs.Conflict, "the message is still delayed, so it has no position in the topic")
	}
	at, _ = timeline.Message.Stream.Prev() // cannot fail: no message has the lowest ID, 0-0
	return at, nil
}

func queryGroup(ctx context.Context, x *request.Context) (*proto.GroupInfo, *errs.Error) {
	g, e := x.Query(ctx, query.Group{Topic: x.Topic, Group: x.Group})
	if e != nil {
		return nil, e
	}
	return &g, nil
}

func topicDocument(ctx context.Context, x *request.Context) (any, *errs.Error) {
	t, e := x.QueryTopic(ctx)
	if e != nil {
		return nil, e
	}
	return describeTopics(x.Cluster, *t)[0], nil
}

func groupDocument(ctx context.Context, x *request.Context) (any, *errs.Error) {
	g, e := queryGroup(ctx, x)
	if e != nil {
		return nil, e
	}
	return groupOf(g), nil
}

// createTopic handles PUT /v1/topics/{topic}. It creates the topic if needed and applies the settings in the body.
func createTopic(x *request.Context) (any, *errs.Error) { return setTopic(x, true, nil) }

// changeTopic handles PATCH /v1/topics/{topic}.
func changeTopic(x *request.Context) (any, *errs.Error) { return setTopic(x, false, nil) }

// pauseTopic and resumeTopic handle POST …/pause and …/resume.
func pauseTopic(x *request.Context) (any, *errs.Error) {
	return setTopic(x, false, []byte(`{"paused":true}`))
}
func resumeTopic(x *request.Context) (any, *errs.Error) {
	return setTopic(x, false, []byte(`{"paused":false}`))
}

func setTopic(x *request.Context, create bool, change []byte) (any, *errs.Error) {
	change, e := readChange(x, change)
	if e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		var old proto.TopicSettings
		t, e := x.QueryTopic(ctx)
		switch {
		case e == nil:
			old = t.Settings
		case !create || e.Code != errs.TopicNotFound:
			return nil, e
		}
		command := &proto.TopicSet{Topic: x.Topic, Create: create}
		if e := patchTopic(x, command, old, change); e != nil {
			return nil, e
		}
		return applyAndRead(ctx, x, command, topicDocument)
	})
}

// applyAndRead applies a command and returns the changed document. If only the read fails, the error must not say that nothing happened.
func applyAndRead(ctx context.Context, x *request.Context, c proto.Command, read func(context.Context, *request.Context) (any, *errs.Error)) (any, *errs.Error) {
	if e := apply(ctx, x, c); e != nil {
		return nil, e
	}
	document, e := read(ctx, x)
	if e != nil {
		e = errs.New(errs.OutcomeUnknown, "the change was applied, but reading its result failed").With(e)
	}
	return document, e
}

// purgeTopic handles POST /v1/topics/{topic}/purge.
func purgeTopic(x *request.Context) (any, *errs.Error) {
	if e := rejectBody(x); e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		return applyAndRead(ctx, x, &proto.Purge{Topic: x.Topic}, topicDocument)
	})
}

// deleteTopic handles DELETE /v1/topics/{topic}.
func deleteTopic(x *request.Context) (any, *errs.Error) {
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		return nil, apply(ctx, x, &proto.TopicDelete{Topic: x.Topic})
	})
}

// createGroup handles PUT /v1/topics/{topic}/groups/{group}. It creates the topic and the group if needed. The start position applies
// only to a new group.
func createGroup(x *request.Context) (any, *errs.Error) {
	body, e := readObject(x)
	if e != nil {
		return nil, e
	}
	var in wire.NewGroup
	e = request.Decode(body, &in)
	if e != nil {
		return nil, e
	}
	e = refuseAtGateway(x, in.Settings)
	if e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		var old proto.GroupSettings
		g, e := queryGroup(ctx, x)
		switch {
		case e == nil:
			old = g.OwnSettings()
		case e.Code != errs.TopicNotFound && e.Code != errs.GroupNotFound:
			return nil, e
		}
		start, e := parseStart(ctx, x, in.Start)
		if e != nil && (g == nil || e.Code != errs.MessageNotFound) { // repeating the PUT must succeed after the start message is gone
			return nil, e
		}
		command := &proto.GroupSet{Topic: x.Topic, Group: x.Group, Create: e == nil, Start: start}
		if len(in.Settings) > 0 {
			if e := patchGroup(x, command, old, in.Settings); e != nil {
				return nil, e
			}
		}
		return applyAndRead(ctx, x, command, groupDocument)
	})
}

// changeGroup handles PATCH /v1/topics/{topic}/groups/{group}.
func changeGroup(x *request.Context) (any, *errs.Error) { return setGroup(x, nil) }

// pauseGroup and resumeGroup handle POST …/pause and …/resume.
func pauseGroup(x *request.Context) (any, *errs.Error) { return setGroup(x, []byte(`{"paused":true}`)) }
func resumeGroup(x *request.Context) (any, *errs.Error) {
	return setGroup(x, []byte(`{"paused":false}`))
}

func setGroup(x *request.Context, change []byte) (any, *errs.Error) {
	change, e := readChange(x, change)
	if e == nil {
		e = refuseAtGateway(x, change)
	}
	if e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		g, e := queryGroup(ctx, x)
		if e != nil {
			return nil, e
		}
		command := &proto.GroupSet{Topic: x.Topic, Group: x.Group}
		if e := patchGroup(x, command, g.OwnSettings(), change); e != nil {
			return nil, e
		}
		return applyAndRead(ctx, x, command, groupDocument)
	})
}

// seekGroup handles POST /v1/topics/{topic}/groups/{group}/seek.
func seekGroup(x *request.Context) (any, *errs.Error) {
	var in wire.Start
	if e := x.ReadJSON(&in); e != nil {
		return nil, e
	}
	if in.At == "" {
		return nil, errs.New(errs.InvalidBody, startChoices)
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		start, e := parseStart(ctx, x, in)
		if e != nil {
			return nil, e
		}
		return applyAndRead(ctx, x, &proto.GroupSet{Topic: x.Topic, Group: x.Group, Seek: true, Start: start}, groupDocument)
	})
}

// deleteGroup handles DELETE /v1/topics/{topic}/groups/{group}.
func deleteGroup(x *request.Context) (any, *errs.Error) {
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		return nil, apply(ctx, x, &proto.GroupDelete{Topic: x.Topic, Group: x.Group})
	})
}
