package proto

// LargeTopics has the topics with a consumer group so large that a command may have to wait for it. It is local to a
// node, and no result depends on it. A value is never changed.
type LargeTopics map[string]LargeTraits

// LargeTraits describe the large groups of a topic.
type LargeTraits uint8

const (
	// LargeKeyed marks a group with an index of keys.
	LargeKeyed LargeTraits = 1 << iota
	// LargeAside marks a group that has set more messages aside than one step should restore.
	LargeAside
)

// Has reports whether a topic has one of the traits.
func (t LargeTopics) Has(topic []byte, traits LargeTraits) bool { return t[string(topic)]&traits != 0 }

// Contains reports whether a topic has a large group.
func (t LargeTopics) Contains(topic string) bool {
	_, ok := t[topic]
	return ok
}
