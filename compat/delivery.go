package compat

import (
	"context"
	"net"

	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/raft"
)

// deliver completes the result of an XREADGROUP or XCLAIM, up to the limit of a reply. held is the
// memory that the reply has reserved. The client's earlier commands must have completed.
func (c *conn) deliver(cmd engine.Command, r *engine.Result, held *int64) (unknown error) {
	if !streamcmd.DeliveryCut(cmd, r) {
		return nil
	}
	size := func(r *engine.Result) int64 {
		if r.Stream == nil {
			return 0
		}
		return int64(render.ContentBytes(r.Stream)) + render.PartBytes(render.Unloaded(r.Stream.InParts()))
	}
	room := limits.TransactionBytesMax - size(r)
	c.replies.AwaitLarge()
	streamcmd.FinishDelivery(cmd, r, func(rest engine.Command) engine.Result {
		if room <= 0 || c.memory.Context().Err() != nil || c.memory.Reserve(held, memory.LargeBytes) != nil ||
			!headroom.Fits((limits.TransactionBytesMax-room)*9/4) { // the reply's buffer is copied as it grows
			return engine.Result{Code: errs.ReplyTooLarge}
		}
		step := raft.Proposal{Command: rest.AppendTo(nil), Timeout: c.s.limits.RequestTimeout}
		page, err := c.s.backend.Propose(context.Background(), step)
		if c.replies.NoteWrite(&page, err); err != nil {
			if page.Code = errs.CodeOf(err); errs.From(err).Outcome() == errs.Unknown {
				unknown = err
			}
		}
		room -= size(&page.Result)
		return page.Result
	})
	return unknown
}

// submitPoll submits a pipelined delivery, and completes it when its reply is next.
func (c *conn) submitPoll(op *operation.Op) {
	read, cmd := op.Command, op.Encode()
	s := c.replies.Enqueue(op.Format, len(cmd)+c.replyRoom(op))
	c.polls.Begin(read, op.Paged)
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout}, func(r raft.Reply, err error) {
		if err != nil || !streamcmd.DeliveryCut(read, &r.Result) {
			c.polls.End(read, false)
			s.Complete(r, err)
			return
		}
		go func(r raft.Reply) {
			err := net.ErrClosed
			if s.AwaitTurn(context.Background(), memory.LargeBytes) {
				err = c.deliver(read, &r.Result, s.Held())
			}
			c.polls.End(read, true)
			s.Complete(r, err)
		}(r)
	})
}

// poll runs an XREADGROUP or XAUTOCLAIM synchronously, which needs no log entry if the command finds no entries. The client must have no
// other command in flight.
func (c *conn) poll(op *operation.Op) {
	ctx, cancel := c.requestContext()
	defer cancel()
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: op.Encode()})
	c.replies.NoteWrite(&reply, err)
	c.formatDelivery(op, &reply.Result, err)
	c.replies.Emit()
}

// formatDelivery is formatResult for a command that delivers stream entries.
func (c *conn) formatDelivery(op *operation.Op, r *engine.Result, err error) {
	if err == nil {
		err = c.deliver(op.Command, r, c.replies.Held())
	}
	c.formatResult(op.Format, r, err)
}
