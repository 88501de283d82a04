package speculation

import "tercet.dev/tercet/engine/internal/messages/topic"

// These accessors serve the tests of package engine. They are functions because a method of Speculation would be public API.

// HasListedKeys reports whether s has read the set of all keys, so that any other write conflicts with it.
func HasListedKeys(s *Speculation) bool { return s.listed }

// ForkedTopic returns the private copy of a topic that s has changed.
func ForkedTopic(s *Speculation, name string) *topic.Topic {
	return s.streamState.fork.scratch.Topics.ByName[name]
}
