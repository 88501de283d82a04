package server

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// longTimes checks the messages of one publish whose retention or delay exceeds the protocol's limit. Only a topic with a raised
// retentionMaxSeconds accepts them.
type longTimes struct {
	x *exchange
	// looked is set once raised and failure hold the result of reading the topic's settings.
	looked, raised bool
	failure        *errs.Error
}

// check returns an error if the message's retention or delay needs a raised limit that the topic does not have.
func (l *longTimes) check(m *engine.NewMessage) *errs.Error {
	var header string
	var least int64
	switch {
	case m.Retention > limits.RetentionMax:
		header, least = wire.HeaderRetention, retentionMin
	case m.Delay > limits.DelayMax:
		header = wire.HeaderDelay
	default:
		return nil
	}
	if l.x.regional.deferring() {
		return nil // the home region checks the message when it arrives there
	}
	if !l.looked {
		l.looked = true
		l.raised, l.failure = l.lookUp()
	}
	if l.raised || l.failure != nil {
		return l.failure
	}
	e := errs.New(errs.InvalidHeader, "%s must be a whole number from %d to %d in this topic", header, least, retentionMax)
	e.Hint = "for up to 366 days, raise the topic's retentionMaxSeconds"
	return e
}

// lookUp reports whether the topic's limit is raised. It asks the leader before it reports false, because this node may not have
// applied a recent change.
func (l *longTimes) lookUp() (bool, *errs.Error) {
	if l.x.topicSettings().RetentionMax > limits.RetentionMax {
		return true, nil
	}
	ctx, cancel := l.x.CommandContext()
	defer cancel()
	switch t, e := l.x.QueryTopic(ctx); {
	case e == nil:
		return t.Settings.RetentionMax > limits.RetentionMax, nil
	case e.Code == errs.TopicNotFound, e.Code == errs.Unsupported:
		return false, nil
	default:
		return false, e
	}
}
