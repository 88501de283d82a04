package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/pipeline"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// submit proposes a command asynchronously and reserves the next position in the reply queue. staged holds the command's uploads, if any.
// room is the number of bytes of the pipeline limit to reserve for a large reply, and tally is non-nil if the command publishes.
func (c *conn) submit(cmd []byte, format render.Func, staged *staging, room int, tally *pubsub.Tally) {
	s := c.replies.Enqueue(format, len(cmd)+room)
	reserve, complete := s.Callbacks()
	if staged != nil {
		complete = func(r raft.Reply, err error) {
			staged.end(err != nil || r.Code != errs.OK)
			s.Complete(r, err)
		}
	}
	if tally != nil {
		complete = c.s.afterDelivery(tally, complete)
	}
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout, Reserve: reserve, Origin: c.tracking.noLoop}, c.afterInvalidations(complete))
}

// replyRoom returns how many bytes of the client's pipeline limit (Limits.PipelineBytes) to reserve for an operation's reply: 0 unless the
// reply can be large.
func (c *conn) replyRoom(op *operation.Op) int {
	gives := op.Call != nil && op.Call.LargeReply
	switch cmd := op.Command.(type) {
	case nil:
		switch op.Query.Kind {
		case engine.QueryStreamRange, engine.QueryStreamRead, engine.QueryStreamInfo, engine.QueryStreamParked, engine.QueryPendingRange, engine.QueryScan, engine.QueryString:
			gives = true
		}
	case *engine.StreamReadGroup, *engine.StreamClaim, *engine.StreamAutoClaim, *engine.StringGetDel:
		gives = true
	case *engine.StringSet:
		gives = cmd.Get
	case *engine.Call:
		gives = gives || op.Call.Name == "set" && slices.ContainsFunc(cmd.Args[3:], func(a []byte) bool { return is(a, "get") })
	}
	if !gives {
		return 0
	}
	return c.s.limits.PipelineBytes / (pipeline.LargeRepliesMax + 1)
}
