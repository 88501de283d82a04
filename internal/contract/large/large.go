// Package large tells a node which topics have a consumer group so large that a command may have to wait for it.
// That is local to the node, and no result depends on it.
package large

import (
	"bytes"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/kv"
)

// Traits describe the large groups of a topic.
type Traits uint8

const (
	// Keyed marks a group with an index of keys.
	Keyed Traits = 1 << iota
	// Unacked marks a group with more unacknowledged messages than one step should change.
	Unacked
	// Aside marks a group that has set that many aside.
	Aside
	// Busy marks a group for which the last log entry has left work.
	Busy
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

// NamedIn reports whether an encoded command names a topic with one of the traits.
func (t Topics) NamedIn(command []byte, traits Traits) bool {
	for topic, has := range t {
		if has&traits != 0 && Names(command, topic) {
			return true
		}
	}
	return false
}

// Names reports whether an encoded command may have an argument that equals a topic's name. A script has it without the database.
func Names(command []byte, topic string) bool {
	var buf [128]byte
	db, key := kv.Split(topic)
	return bytes.Contains(command, codec.AppendBytes(buf[:0], topic)) || db != 0 && bytes.Contains(command, codec.AppendBytes(buf[:0], key))
}
