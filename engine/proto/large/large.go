// Package large tells a node which topics have a consumer group so large that a command may have to wait for it.
// That is local to the node, and no result depends on it.
package large

// Traits describe the large groups of a topic.
type Traits uint8

const (
	// Keyed marks a group with an index of keys.
	Keyed Traits = 1 << iota
	// Aside marks a group that has set more messages aside than one step should restore.
	Aside
)

// Topics has the topics with a large group. It is never changed.
type Topics map[string]Traits

// Source is a replica.
type Source interface {
	// LargeTopics takes no lock.
	LargeTopics() Topics
}

// Has reports whether a topic has one of the traits.
func (t Topics) Has(topic []byte, traits Traits) bool { return t[string(topic)]&traits != 0 }

// Contains reports whether a topic has a large group.
func (t Topics) Contains(topic string) bool {
	_, ok := t[topic]
	return ok
}
