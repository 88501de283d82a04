package server

import (
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
)

// warnOfDelays sets the warning header if a message expires at the moment its delay ends. Retention counts from the publish,
// and the protocol accepts a delay that equals it.
func (x *exchange) warnOfDelays(messages ...proto.NewMessage) {
	var topic *proto.TopicSettings
	var lost int
	var delay time.Duration
	for i := range messages {
		m := &messages[i]
		if m.Delay == 0 {
			continue
		}
		if topic == nil {
			topic = x.topicSettings()
		}
		if m.Delay >= settings.Retention(topic, m.Retention, m.Delay) {
			lost, delay = lost+1, m.Delay
		}
	}
	if lost == 0 {
		return
	}
	subject := "the message"
	if len(messages) > 1 {
		subject = fmt.Sprintf("%d of %d messages", lost, len(messages))
	}
	x.warn(fmt.Sprintf(
		"%s will expire undelivered: the delay of %d s equals the retention, which counts from the publish; set a longer retention",
		subject, delay/time.Second))
}

// warn adds a text to the warning header, once. The header has one value, because clients read only the first.
func (x *exchange) warn(text string) {
	h := x.W.Header()
	switch earlier := h.Get(wire.HeaderWarning); {
	case earlier == "":
		h.Set(wire.HeaderWarning, text)
	case !strings.Contains(earlier, text):
		h.Set(wire.HeaderWarning, earlier+"; "+text)
	}
}

// topicSettings returns the topic's settings as this node has applied them, or the defaults. A warning is not worth a round
// trip to the leader.
func (x *exchange) topicSettings() *proto.TopicSettings {
	if x.Cluster != nil {
		if a, err := x.Cluster.StaleQuery(proto.Query{Kind: proto.QueryTopic, Topic: x.Topic, Max: 1}); err == nil && len(a.Topics) == 1 {
			return &a.Topics[0].Settings
		}
	}
	return new(proto.TopicSettings)
}
