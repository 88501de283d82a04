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
	// Level3 is set if scripts may run the command at feature level 3. At that level a script's stream commands are replicated without
	// preconditions (StreamGuard), and take the log entry's time instead of the script's.
	Level3 bool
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
