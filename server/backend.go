package server

import (
	"context"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
)

// Backend is what the server needs of a node. *raft.Node is one.
//
// Errors are *errs.Error. A result that carries a code other than errs.OK is a refusal by the replicated
// engine; both are answered alike.
type Backend interface {
	// Propose has a command applied and returns its result. Deliveries come with their content.
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	// Query reads the applied state linearizably.
	Query(ctx context.Context, q engine.Query) (engine.Answer, error)
	// Status is the node's own view and never waits for others.
	Status() raft.Status
	// StateHash is the applied index and the hash of the state at it. It costs as much as the state is large.
	StateHash() (index, hash uint64)
	// Secret keys receipts and message IDs. Nil before the cluster is founded.
	Secret() []byte
	// Ready returns nil when requests can be expected to succeed, Live unless the process should be restarted.
	Ready() error
	Live() error

	AddMember(ctx context.Context, name string) error
	RemoveMember(ctx context.Context, name string) error
	ReplaceMember(ctx context.Context, name string) error
	TransferLeadership(ctx context.Context, name string) error
}

var _ Backend = (*raft.Node)(nil)
