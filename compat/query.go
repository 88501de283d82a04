package compat

import (
	"context"
	"math"
	"net"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// readsStale reports whether the client's reads are served from this follower's local, possibly stale state. That needs READONLY. Outside
// cluster mode it also needs CLIENT CAPA stale, because every node appears to be the primary there and many clients send READONLY on every
// connection. While the node's users may be out of date, reads go through the leader.
func (c *conn) readsStale() bool {
	if !c.readOnly || !c.s.opts.Cluster && !c.capaStale || !c.admission.allowsStaleReads() {
		return false
	}
	_, leads := c.s.backend.Leading()
	return !leads
}

// read runs a query for a command that has waited for the earlier ones, such as WATCH.
func (c *conn) read(q proto.Query) (proto.Answer, error) {
	if c.readsStale() {
		return c.readWhole(&q, c.s.backend.StaleQuery)
	}
	return c.readWhole(&q, c.query)
}

// readAttempts is how often a read starts again because a large entry was removed before its parts were loaded.
const readAttempts = 8

// readWhole runs a query of any size, and loads its large entries.
func (c *conn) readWhole(q *proto.Query, ask func(proto.Query) (proto.Answer, error)) (proto.Answer, error) {
	c.replies.AwaitClient()
	for range readAttempts {
		a, err := pager{c.memory, c.replies.Held(), ask}.read(*q)
		entries := render.Unloaded(a.InParts())
		if err == nil {
			err = c.replies.LoadParts(entries)
		}
		if errs.CodeOf(err) == errs.RequestTimeout {
			err = errs.New(errs.Overloaded, "this node is behind the leader")
		}
		if err != nil || !slices.ContainsFunc(entries, func(e *proto.StreamEntry) bool { return e.Deleted }) {
			return a, err
		}
		c.memory.Release(c.replies.Held())
	}
	return proto.Answer{}, errs.New(errs.Overloaded, "large entries kept being removed during the read")
}

// answerQuery answers a read that a readRun cannot, under the same read index.
func (c *conn) answerQuery(op *operation.Op, stale bool) {
	ask := func(q proto.Query) (proto.Answer, error) {
		if stale {
			return c.s.backend.StaleQuery(q)
		}
		return c.s.backend.Query(c.reads.context(), q)
	}
	answer, err := c.readWhole(op.Query, ask)
	c.formatAnswer(&answer, err, op)
	c.order.Replied(len(c.w.B))
	c.replies.Emit()
}

// query runs a linearizable query with a quorum check of its own.
func (c *conn) query(q proto.Query) (proto.Answer, error) {
	ctx, cancel := c.requestContext()
	defer cancel()
	return c.s.backend.Query(ctx, q)
}

// submitRead sends a pipelined read through the Raft log. The log orders it after the client's earlier writes, so the connection need not
// wait for those before it parses more commands.
func (c *conn) submitRead(op *operation.Op) {
	q, format := *op.Query, op.Format
	number := c.repeats.Read()
	unwrap := func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		if r.Stream == nil {
			format(w, r, nil) // the result is an error, which the formatter writes
			return
		}
		x := &r.Stream.Exec[0]
		format(w, &x.Result, x.Answer)
	}
	exec := proto.Exec{Ops: []proto.ExecOp{{Query: &q}}}
	cmd := exec.AppendTo(make([]byte, 0, op.Size+64))
	s := c.replies.Enqueue(unwrap, len(cmd)+c.replyRoom(op))
	reserve, _ := s.Callbacks()
	p := raft.Proposal{Command: cmd, Require: raft.Majority, Timeout: c.s.limits.RequestTimeout, Reserve: reserve, Tag: c.link.Tag()}
	recalls := p.Tag.Recalls()
	c.s.backend.Submit(p, func(r raft.Reply, err error) {
		r.Zones = 0 // a read wrote nothing, so WAIT must not count it
		if err == nil && r.Code == errs.OK && r.Stream != nil && len(r.Stream.Exec) == 1 {
			x := &r.Stream.Exec[0]
			if (x.Answer != nil || x.Result.Code != errs.OK && render.IsCommandResult(x.Result.Code)) && c.repeats.Answered(number) {
				s.Complete(r, nil)
				return
			}
		}
		if recalls { // later commands may have run already
			s.Complete(raft.Reply{}, errNotRepeatable)
			return
		}
		go c.repeatRead(s, q, number)
	})
}

var errNotRepeatable = errs.New(errs.Overloaded, "the read could not be served ahead of later commands in the pipeline")

// repeatRead runs a read that the log has not answered as a query, once all earlier commands have
// completed. The read fails if that would put it behind a later command.
func (c *conn) repeatRead(s *replies.Slot, q proto.Query, number uint64) {
	if !s.AwaitTurn(context.Background(), math.MaxInt) {
		s.Complete(raft.Reply{}, net.ErrClosed)
		return
	}
	a, err := pager{c.memory, s.Held(), c.query}.read(q)
	if render.IsCommandResult(errs.CodeOf(err)) && !c.repeats.Repeated(number) {
		err = errNotRepeatable
	}
	s.Complete(raft.Reply{Stream: &proto.StreamResult{Exec: []proto.ExecResult{{Answer: &a}}}}, err)
}
