package server

import (
	"context"
	"strconv"
	"strings"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// startPlaces is what an error says about a place that is none.
const startPlaces = `at must be "beginning", "end", "time", "message" or "id"`

// startOf reads a place in the topic that the path names.
func (x *exchange) startOf(ctx context.Context, w wire.Start) (s engine.Start, e *errs.Error) {
	if w.Time != "" && w.At != "time" || w.ID != "" && w.At != "id" && w.At != "message" {
		return s, errs.New(errs.InvalidBody, `time needs "at": "time", and id needs "at": "message" or "id"`)
	}
	switch w.At {
	case "", "beginning":
		s.Kind = engine.StartBeginning
	case "end":
		s.Kind = engine.StartEnd
	case "time":
		s.Kind = engine.StartTime
		if s.Time, e = timeOf("time", w.Time); e == nil && s.Time == 0 {
			e = errs.New(errs.InvalidBody, "time is missing")
		}
	case "message":
		s.Kind = engine.StartID
		s.ID, e = x.beforeMessage(ctx, w.ID)
	case "id":
		s.Kind = engine.StartID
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
		e = errs.New(errs.InvalidBody, startPlaces)
	}
	return s, e
}

// beforeMessage is the place in the topic that a message stands behind.
func (x *exchange) beforeMessage(ctx context.Context, text string) (at engine.StreamID, e *errs.Error) {
	sealer, e := x.Sealer()
	if e != nil {
		return at, e
	}
	id, err := sealer.ParseMessageID(text)
	if err != nil {
		return at, errs.From(err)
	}
	answer, e := x.Query(ctx, engine.Query{Kind: engine.QueryStory, Topic: x.Topic, ID: id.Original(), Max: 1})
	switch {
	case e != nil:
		return at, e
	case answer.Story == nil:
		return at, errs.Of(errs.MessageNotFound)
	case answer.Story.State == engine.StateDelayed:
		return at, errs.New(errs.Conflict, "the message is still delayed, so it has no position in the topic")
	}
	at, _ = answer.Story.Message.Stream.Prev() // no message has the lowest ID, 0-0
	return at, nil
}

// manage runs an administrative change within the request's time and one of the slots for commands, and answers with
// what it returns.
func (x *exchange) manage(do func(ctx context.Context) (document any, e *errs.Error)) {
	if e := x.TakeSlot(); e != nil {
		x.fail(e)
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	document, e := do(ctx)
	switch {
	case e != nil:
		x.fail(e)
	case document == nil:
		x.WriteNoContent()
	default:
		x.WriteOK(document)
	}
}

func (x *exchange) lookGroup(ctx context.Context) (*engine.GroupInfo, *errs.Error) {
	answer, e := x.Query(ctx, engine.Query{Kind: engine.QueryGroup, Topic: x.Topic, Group: x.Group, Max: 1})
	if e == nil && len(answer.Groups) == 0 {
		e = errs.Of(errs.GroupNotFound)
	}
	if e != nil {
		return nil, e
	}
	return &answer.Groups[0], nil
}

func (x *exchange) answerTopic(ctx context.Context) (any, *errs.Error) {
	t, e := x.QueryTopic(ctx)
	if e != nil {
		return nil, e
	}
	return describeTopics(x.s.backend, *t)[0], nil
}

func (x *exchange) answerGroup(ctx context.Context) (any, *errs.Error) {
	g, e := x.lookGroup(ctx)
	if e != nil {
		return nil, e
	}
	return groupOf(g), nil
}

// createTopic answers PUT /v1/topics/{topic}: it makes the topic if need be and sets what the body names.
func (x *exchange) createTopic() { x.setTopic(true, nil) }

// changeTopic answers PATCH /v1/topics/{topic}.
func (x *exchange) changeTopic() { x.setTopic(false, nil) }

// pauseTopic and resumeTopic answer POST …/pause and …/resume.
func (x *exchange) pauseTopic()  { x.setTopic(false, []byte(`{"paused":true}`)) }
func (x *exchange) resumeTopic() { x.setTopic(false, []byte(`{"paused":false}`)) }

func (x *exchange) setTopic(create bool, change []byte) {
	var e *errs.Error
	if change == nil {
		change, e = x.body()
	} else {
		e = x.noBody()
	}
	if e != nil {
		x.fail(e)
		return
	}
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		var old engine.TopicSettings
		t, e := x.QueryTopic(ctx)
		switch {
		case e == nil:
			old = t.Settings
		case !create || e.Code != errs.TopicNotFound:
			return nil, e
		}
		command := &engine.TopicSet{Topic: x.Topic, Create: create}
		if e := x.s.patchTopic(command, old, change); e != nil {
			return nil, e
		}
		if e := x.command(ctx, command); e != nil {
			return nil, e
		}
		return changed(x.answerTopic(ctx))
	})
}

// changed is the answer to a change that was made: that its result cannot be read does not undo it.
func changed(document any, e *errs.Error) (any, *errs.Error) {
	if e != nil {
		e = errs.New(errs.OutcomeUnknown, "the change was applied, but reading its result failed").With(e)
	}
	return document, e
}

// purgeTopic answers POST /v1/topics/{topic}/purge.
func (x *exchange) purgeTopic() {
	if e := x.noBody(); e != nil {
		x.fail(e)
		return
	}
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		if e := x.command(ctx, &engine.Purge{Topic: x.Topic}); e != nil {
			return nil, e
		}
		return changed(x.answerTopic(ctx))
	})
}

// deleteTopic answers DELETE /v1/topics/{topic}.
func (x *exchange) deleteTopic() {
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		return nil, x.command(ctx, &engine.TopicDelete{Topic: x.Topic})
	})
}

// createGroup answers PUT /v1/topics/{topic}/groups/{group}: it makes topic and group if need be. The start counts for a
// group that is made.
func (x *exchange) createGroup() {
	body, e := x.body()
	if e != nil {
		x.fail(e)
		return
	}
	var in wire.NewGroup
	if e = request.Decode(body, &in); e != nil {
		x.fail(e)
		return
	}
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		var old engine.GroupSettings
		g, e := x.lookGroup(ctx)
		switch {
		case e == nil:
			old = g.OwnSettings()
		case e.Code != errs.TopicNotFound && e.Code != errs.GroupNotFound:
			return nil, e
		}
		start, e := x.startOf(ctx, in.Start)
		if e != nil && (g == nil || e.Code != errs.MessageNotFound) { // a group outlives the message that it was made at
			return nil, e
		}
		command := &engine.GroupSet{Topic: x.Topic, Group: x.Group, Create: e == nil, Start: start}
		if len(in.Settings) > 0 {
			if e := x.s.patchGroup(command, old, in.Settings); e != nil {
				return nil, e
			}
		}
		if e := x.command(ctx, command); e != nil {
			return nil, e
		}
		return changed(x.answerGroup(ctx))
	})
}

// changeGroup answers PATCH /v1/topics/{topic}/groups/{group}.
func (x *exchange) changeGroup() { x.setGroup(nil) }

// pauseGroup and resumeGroup answer POST …/pause and …/resume.
func (x *exchange) pauseGroup()  { x.setGroup([]byte(`{"paused":true}`)) }
func (x *exchange) resumeGroup() { x.setGroup([]byte(`{"paused":false}`)) }

func (x *exchange) setGroup(change []byte) {
	var e *errs.Error
	if change == nil {
		change, e = x.body()
	} else {
		e = x.noBody()
	}
	if e != nil {
		x.fail(e)
		return
	}
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		g, e := x.lookGroup(ctx)
		if e != nil {
			return nil, e
		}
		command := &engine.GroupSet{Topic: x.Topic, Group: x.Group}
		if e := x.s.patchGroup(command, g.OwnSettings(), change); e != nil {
			return nil, e
		}
		if e := x.command(ctx, command); e != nil {
			return nil, e
		}
		return changed(x.answerGroup(ctx))
	})
}

// seekGroup answers POST /v1/topics/{topic}/groups/{group}/seek.
func (x *exchange) seekGroup() {
	var in wire.Start
	if e := x.ReadJSON(&in); e != nil {
		x.fail(e)
		return
	}
	if in.At == "" {
		x.fail(errs.New(errs.InvalidBody, startPlaces))
		return
	}
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		start, e := x.startOf(ctx, in)
		if e != nil {
			return nil, e
		}
		if e := x.command(ctx, &engine.GroupSet{Topic: x.Topic, Group: x.Group, Seek: true, Start: start}); e != nil {
			return nil, e
		}
		return changed(x.answerGroup(ctx))
	})
}

// deleteGroup answers DELETE /v1/topics/{topic}/groups/{group}.
func (x *exchange) deleteGroup() {
	x.manage(func(ctx context.Context) (any, *errs.Error) {
		return nil, x.command(ctx, &engine.GroupDelete{Topic: x.Topic, Group: x.Group})
	})
}
