package raft

import (
	"tercet.dev/tercet/raft/internal/replica"
)

// WatchKind says what a Watch is about.
type WatchKind = replica.WatchKind

const (
	// WatchTopic: entries were appended to the named topic.
	WatchTopic = replica.WatchTopic
	// WatchTopics: a topic came or went.
	WatchTopics = replica.WatchTopics
	// WatchDocuments: the named table of documents changed.
	WatchDocuments = replica.WatchDocuments
	// WatchLeader: another node leads, or this node opened or closed for service as leader. It has no name.
	WatchLeader = replica.WatchLeader
)

// OnKeys has changed called with the keys that each entry changed as this node has applied it, with nil after the whole
// state was replaced. It is called while applying: it must be short, and must not keep the slice. nil ends it.
func (n *Node) OnKeys(changed func(keys []string)) { n.replica.Watches.OnKeys(changed) }

// Watch returns a channel that is signalled after this node has applied a change of the kind, and a function that ends
// the watch. Signals are not counted: one stands for all changes since the channel was last read. Whoever looks at the
// state after reading the channel, and before waiting for it again, misses nothing. name is the topic or table, empty
// for the other kinds.
func (n *Node) Watch(kind WatchKind, name string) (<-chan struct{}, func()) {
	return n.replica.Watches.Add(kind, name)
}

// Leading reports whether this node is the leader and open for service, and in which term.
func (n *Node) Leading() (term uint64, ok bool) { return n.replica.Leading() }
