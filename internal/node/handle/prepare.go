package handle

import "tercet.dev/tercet/engine"

// Indexes lets a leader hold back a receive that would have to do much work on a keyed group's index.
type Indexes interface {
	// HasLargeIndex reports whether the receives of a topic need Preparation. It takes no lock.
	HasLargeIndex(topic []byte) bool
	// Preparation returns nil if an encoded receive may be proposed, and otherwise a command to apply before asking again. now is
	// the cluster time, or 0 for that of the last entry. reordered says that an unapplied command may change the delivery order.
	Preparation(receive []byte, now int64, reordered bool) engine.Command
}
