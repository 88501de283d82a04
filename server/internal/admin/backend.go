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
