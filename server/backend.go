package server

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// Backend is what the server needs from a node. *raft.Node implements it, and so does the gateway.
// request.Cluster has what only a cluster can do.
//
// Errors are *errs.Error. A result whose code is not errs.OK means that the engine rejected the command. The client gets the same
// error response in both cases.
type Backend interface {
	// Propose replicates and applies a command and returns its result. Deliveries include their payloads.
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	// Query reads the applied state linearizably.
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	// Status returns this node's view of the cluster without contacting other nodes.
	Status() raft.Status
	// StateHash returns the applied index and the state's hash at that index. Its cost is proportional to the state's size.
	StateHash() (index, hash uint64)
	// Secret returns the key that seals receipt handles and message IDs. It is nil until the cluster is bootstrapped.
	Secret() []byte
	// Ready returns nil if requests are expected to succeed. Live returns nil unless the process should be restarted.
	Ready() error
	Live() error

	AddMember(ctx context.Context, name string) error
	RemoveMember(ctx context.Context, name string) error
	ReplaceMember(ctx context.Context, name string) error
	TransferLeadership(ctx context.Context, name string) error
}

var _ Backend = (*raft.Node)(nil)
