package admin

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
)

// Members is the part of server.Backend that only /v1/node and /v1/cluster use.
type Members interface {
	StateHash() (index, hash uint64)
	AddMember(ctx context.Context, name string) error
	RemoveMember(ctx context.Context, name string) error
	ReplaceMember(ctx context.Context, name string) error
	TransferLeadership(ctx context.Context, name string) error
}

// memberReader is a Backend that can run a query on a given member's own replica.
type memberReader interface {
	QueryMember(ctx context.Context, name string, q proto.Query) (proto.Answer, error)
}

// cellReader is a Backend whose messages may be stored by other nodes than its own members.
type cellReader interface {
	MembersOf(id proto.MessageID) []raft.NodeStatus
}

// partLoader is a Backend that can read the parts of large messages.
type partLoader interface {
	LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error)
}

// finalizer is a Backend whose cluster has a feature level.
type finalizer interface {
	Finalize(ctx context.Context) error
}

// zoneSetter is a Backend whose cluster has an intended number of zones.
type zoneSetter interface {
	SetIntendedZones(ctx context.Context, zones int) error
}

type topicSizer interface {
	StoredBytes(topics []proto.TopicInfo) ([]uint64, error)
}

var (
	_ finalizer    = (*raft.Node)(nil)
	_ zoneSetter   = (*raft.Node)(nil)
	_ topicSizer   = (*raft.Node)(nil)
	_ memberReader = (*raft.Node)(nil)
	_ partLoader   = (*raft.Node)(nil)
)

// apply applies a command and returns only its error, including a rejection by the engine.
func apply(ctx context.Context, x *request.Context, c proto.Command) *errs.Error {
	_, e := x.ProposeContext(ctx, raft.Proposal{Command: c.AppendTo(nil)})
	return e
}

// inSlot calls do under the request timeout, with the request counted against the limit on concurrent commands. The caller must have read
// the request body, so that a slow client does not use up that limit.
func inSlot(x *request.Context, do func(ctx context.Context) (any, *errs.Error)) (any, *errs.Error) {
	if e := x.TakeSlot(); e != nil {
		return nil, e
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	return do(ctx)
}
