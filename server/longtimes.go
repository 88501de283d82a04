package server

import (
	"cmp"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// longTimes handles the times of one request that exceed the protocol's limits. Only a topic with a
// raised retentionMaxSeconds accepts them.
type longTimes struct {
	x *exchange
	// topic is set once the topic's settings have been read, and failure if the leader could not be asked.
	topic   *proto.TopicSettings
	failure *errs.Error
}

// check returns an error if the message's retention or delay needs a raised limit that the topic does
// not have. It may set the message's retention: see outlastDelay.
func (l *longTimes) check(m *proto.NewMessage) *errs.Error {
	if l.x.regional.deferring() {
		return nil // the home region checks the message when it arrives there
	}
	l.outlastDelay(m)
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
	if l.raised() || l.failure != nil {
		return l.failure
	}
	return errs.New(errs.InvalidHeader, "%s must be a whole number from %d to %d in this topic", header, least, retentionMax).
		WithHint("for up to 366 days, raise the topic's retentionMaxSeconds")
}

// outlastDelay makes the default retention count from the end of a delay that would use it up, in a topic with a
// raised limit. From level 10 the engine does that for every delay.
func (l *longTimes) outlastDelay(m *proto.NewMessage) {
	if !m.RetentionDefault || m.Delay < limits.RetentionDefault || l.x.Cluster == nil || l.x.Cluster.FeatureLevel() >= feature.Level10 {
		return
	}
	if l.topic == nil && m.Delay < l.x.topicSettings().RetentionDefault || !l.raised() {
		return
	}
	if retention := cmp.Or(l.topic.RetentionDefault, limits.RetentionDefault); m.Delay >= retention && m.Delay < l.topic.RetentionMax {
		m.Retention, m.RetentionDefault = min(m.Delay+retention, l.topic.RetentionMax, limits.RaisedRetentionMax), false
	}
}

// raised reports whether the topic's limit is raised. It asks the leader before it reports false,
// because this node may not have applied a recent change.
func (l *longTimes) raised() bool {
	if l.topic == nil {
		l.topic = l.x.topicSettings()
		if l.topic.RetentionMax <= limits.RetentionMax {
			l.askLeader()
		}
	}
	return l.topic.RetentionMax > limits.RetentionMax
}

func (l *longTimes) askLeader() {
	ctx, cancel := l.x.CommandContext()
	defer cancel()
	switch t, e := l.x.QueryTopic(ctx); {
	case e == nil:
		l.topic = &t.Settings
	case e.Code != errs.TopicNotFound && e.Code != errs.Unsupported:
		l.failure = e
	}
}

// topicSettings returns the topic's settings as this node has applied them, or the defaults.
func (x *exchange) topicSettings() *proto.TopicSettings {
	if x.Cluster != nil {
		if t, err := query.With(x.Cluster.StaleQuery, query.Topic{Name: x.Topic}); err == nil {
			return &t.Settings
		}
	}
	return new(proto.TopicSettings)
}
