package raft

import (
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/raft/internal/replica"
)

// WatchKind selects the kind of change that a Watch reports.
type WatchKind = replica.WatchKind

const (
	// WatchTopic: entries were appended to the named topic.
	WatchTopic = replica.WatchTopic
	// WatchTopics: a topic was created or deleted.
	WatchTopics = replica.WatchTopics
	// WatchDocuments: the named table of replicated configuration values changed.
	WatchDocuments = replica.WatchDocuments
	// WatchLeader: the leader changed, or this node started or stopped serving as leader. It takes no name.
	WatchLeader = replica.WatchLeader
)

// OnKeys sets a function that is called with the keys changed by each applied entry, or with nil after a snapshot replaced the state.
// It runs during apply, so it must be quick and must not retain the slice. Pass nil to remove it.
func (n *Node) OnKeys(changed func(keys []string)) {
	if changed == nil {
		n.OnKeyOrigins(nil)
		return
	}
	n.OnKeyOrigins(func(keys []string, _ []origin.Command) { changed(keys) })
}

// OnKeyOrigins is OnKeys with the command behind each change, and replaces its function.
func (n *Node) OnKeyOrigins(changed func(keys []string, by []origin.Command)) {
	n.replica.Watches.OnKeys(changed)
}

// Watch returns a channel that is signalled after this node applies a change of the given kind, and a function that ends the watch.
// Signals are coalesced, so a caller that reads the state after each signal misses nothing. name is the topic or table, and is empty
// for the other kinds.
func (n *Node) Watch(kind WatchKind, name string) (<-chan struct{}, func()) {
	return n.replica.Watches.Add(kind, name)
}

// Leading reports whether this node is the leader and is serving requests, and in which term.
func (n *Node) Leading() (term uint64, ok bool) { return n.replica.Leading() }
