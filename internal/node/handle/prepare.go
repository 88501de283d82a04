package handle

import "tercet.dev/tercet/engine"

// Indexes lets a leader hold back a command that would have to do much work on a large group or its index.
type Indexes interface {
	// HasLargeIndex reports whether the receives of a topic need Preparation. It takes no lock.
	HasLargeIndex(topic []byte) bool
	// MentionsLargeIndex reports whether an encoded command contains the name of such a topic. It takes no lock.
	MentionsLargeIndex(command []byte) bool
	// BusyTopics returns the topics whose commands need MustWait at a cluster time. It usually takes no lock.
	BusyTopics(now int64) []string
	// MayCleanUp reports whether a change to one of a topic's groups could continue in later log entries.
	MayCleanUp(topic []byte) bool
	// MustWait reports whether an encoded command, which arrived at a cluster time, should follow further log entries.
	MustWait(command []byte, topic string, at int64) bool
	// Preparation returns nil if an encoded receive may be proposed, and otherwise a command to apply before asking again. now is
	// the cluster time, or 0 for that of the last entry. reordered says that an unapplied command may change the delivery order.
	Preparation(receive []byte, now int64, reordered bool) engine.Command
}
