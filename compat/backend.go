package compat

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// Backend is what the front end needs of a node. *raft.Node is one.
//
// Errors are *errs.Error. A result with a code other than errs.OK means that the engine rejected the command.
type Backend interface {
	// Submit proposes a command asynchronously. done is called once, from any goroutine. Commands submitted by one goroutine are applied in
	// order, and may share log entries.
	Submit(p raft.Proposal, done func(raft.Reply, error))
	// Propose proposes a command and returns its result, with payloads loaded.
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	// Query is a linearizable read. StaleQuery reads this node's local state.
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	StaleQuery(q proto.Query) (proto.Answer, error)
	// Keyspace returns this node's key statistics.
	Keyspace() proto.Keyspace
	// LoadPart returns one part of a large entry; see proto.StreamEntry.Parts.
	LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error)
	// Watch returns a channel of capacity 1 that is signalled after changes of the kind were applied on this node.
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
	// Leading reports whether this node is the leader and is ready to serve.
	Leading() (term uint64, ok bool)
	// Secret returns the cluster's secret, which signs message IDs. It is empty until the node has learned it.
	Secret() []byte
	// Status returns the node's local view, without contacting other nodes.
	Status() raft.Status
}

var (
	_ Backend     = (*raft.Node)(nil)
	_ Broadcaster = (*raft.Node)(nil)
	_ localKeys   = (*raft.Node)(nil)
	_ KeyFollower = (*raft.Node)(nil)
)
