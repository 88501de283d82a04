package trait

import "slices"

// A Use names the topics and groups that one command or query reads or changes.
type Use struct {
	// Traits are those of the command's kind, without those that its arguments rule out.
	Traits Set
	// Topic is the first topic. Only a read of several streams has Others.
	Topic  string
	Others []string
	// Group is the consumer group used in each topic. It is valid only if Named is set.
	Group    string
	Named    bool
	Consumer string
	// All is set if a script needs copies of all groups, and Removes if entries may be removed.
	All, Removes bool
	// NoDeadline is set for plain reads, appends and removals of entries. They set no deadline for a script's commit
	// (StreamGuard.Until).
	NoDeadline bool
}

// OfGroup returns the Use of one consumer group.
func OfGroup(topic, group string) Use { return Use{Topic: topic, Group: group, Named: true} }

// Topics yields Topic and Others.
func (u *Use) Topics(yield func(string) bool) {
	u.AnyTopic(func(topic string) bool { return !yield(topic) })
}

// Names reports whether a topic is one of them.
func (u *Use) Names(topic string) bool { return u.Topic == topic || slices.Contains(u.Others, topic) }

// AnyTopic reports whether f holds for one of the topics.
func (u *Use) AnyTopic(f func(string) bool) bool {
	return f(u.Topic) || slices.ContainsFunc(u.Others, f)
}
