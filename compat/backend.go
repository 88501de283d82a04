package compat

import (
	"context"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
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
	// HasQuorum is true during an election too.
	HasQuorum() bool
	// OnKeyOrigins sets the callback for the keys that each applied entry changes, with the command behind each change.
	// Nil means all keys. The callback must not keep the slices.
	OnKeyOrigins(changed func(keys []string, by []origin.Command))
}

// replica is a Backend with a store and peers, as every node has. Only the stubs of tests are not.
type replica interface {
	// Broadcast sends payload to every other reachable node and returns their responses.
	Broadcast(ctx context.Context, payload []byte) [][]byte
	// OnBroadcast sets the handler for other nodes' broadcasts.
	OnBroadcast(answer func(payload []byte) []byte)
	// OnScript sets the function with which the node runs scripts while it leads.
	OnScript(run func(s *engine.Speculation, request []byte) (reply []byte))
	// HasTopic does not read the store.
	HasTopic(name string) bool
	LocalKeys() keyread.Replica
}

// A Host is a Backend inside a whole node, which also serves HTTP and may be one of several cells.
type Host interface {
	budget.Owner
	access.Store
	// RefuseValkey returns nil if the keyspace is in this cell. Otherwise the error's text is the reply to each command
	// that uses data. It is called for every command, so it must be cheap.
	RefuseValkey() error
	// NoteQuery records which streams clients read.
	NoteQuery(*proto.Query)
}

var (
	_ Backend = (*raft.Node)(nil)
	_ replica = (*raft.Node)(nil)
)

// useBackend finds out what the backend can do beyond Backend. Nothing else asks it.
func (s *Server) useBackend() {
	s.host, _ = s.backend.(Host)
	if s.host != nil {
		s.large = s.host.LargeMemory()
	}
	s.replica, _ = s.backend.(replica)
	if s.replica != nil {
		_, unwrapped := s.backend.(*raft.Node)
		s.keys, s.readsDirectly = s.replica.LocalKeys(), unwrapped || keyread.IsDirect(s.backend)
	}
}
