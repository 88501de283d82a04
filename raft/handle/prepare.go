package handle

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/large"
	"tercet.dev/tercet/engine/proto/trait"
)

// Indexes lets a leader hold back a command that would have to do much work on a large group or its index.
type Indexes interface {
	large.Source
	// BusyTopics returns the topics whose commands need MustWait at a cluster time. It usually takes no lock.
	BusyTopics(now int64) []string
	// MayCleanUp reports whether a change to one of a topic's groups could continue in later log entries.
	MayCleanUp(topic []byte) bool
	// MustWait reports whether a command, which arrived at a cluster time, should follow further log entries.
	MustWait(use trait.Use, at int64) bool
	// Restoration returns nil if an XREADGROUP of a group may be proposed, and otherwise a command to apply first.
	Restoration(proto.GroupRef) proto.Command
	// Preparation returns nil if an encoded receive may be proposed, and otherwise a command to apply before asking again. now is
	// the cluster time, or 0 for that of the last entry. reordered says that an unapplied command may change the delivery order.
	Preparation(receive []byte, now int64, reordered bool) proto.Command
}
