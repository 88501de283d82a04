package compat

import (
	"context"
	"math"
	"net"

	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/replies"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// readsStale reports whether the client's reads are served from this follower's local, possibly stale state. That needs READONLY. Outside
// cluster mode it also needs CLIENT CAPA stale, because every node appears to be the primary there and many clients send READONLY on every
// connection.
func (c *conn) readsStale() bool {
	if !c.readOnly || !c.s.opts.Cluster && !c.capaStale {
		return false
	}
	_, leads := c.s.backend.Leading()
	return !leads
}

// read runs a query outside the plan, for a command such as WATCH or KEYS. It first waits for the
// client's earlier commands, unless the client has asked for stale reads.
func (c *conn) read(q *engine.Query) (engine.Answer, error) {
	if c.readsStale() {
		return c.readPages(q, c.s.backend.StaleQuery)
	}
	if !c.settle() {
		return engine.Answer{}, net.ErrClosed
	}
	return c.readPages(q, c.query)
}

func (c *conn) readPages(q *engine.Query, ask func(engine.Query) (engine.Answer, error)) (engine.Answer, error) {
	c.replies.AwaitLarge()
	return pager{c.memory, c.replies.Held(), ask}.read(q)
}

// answerQuery answers a read that a readRun cannot, under the same read index.
func (c *conn) answerQuery(op *operation.Op, stale bool) {
	answer, err := c.readPages(op.Query, func(q engine.Query) (engine.Answer, error) {
		if stale {
			return c.s.backend.StaleQuery(q)
		}
		return c.s.backend.Query(c.reads.context(), q)
	})
	c.formatAnswer(&answer, err, op)
	c.order.Replied(len(c.w.B))
	c.replies.Emit()
}

// query runs a linearizable query with a quorum check of its own.
func (c *conn) query(q engine.Query) (engine.Answer, error) {
	ctx, cancel := c.requestContext()
	defer cancel()
	return c.s.backend.Query(ctx, q)
}

// submitRead sends a pipelined read through the Raft log. The log orders it after the client's earlier writes, so the connection need not
// wait for those before it parses more commands.
func (c *conn) submitRead(op *operation.Op) {
	q, format := *op.Query, op.Format
	writes := c.writes.Load()
	unwrap := func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
		if r.Stream == nil {
			format(w, r, nil) // the result is an error, which the formatter writes
			return
		}
		x := &r.Stream.Exec[0]
		if x.Answer != nil && x.Answer.Stream != nil {
			x.Answer.Stream.DropGone()
		}
		format(w, &x.Result, x.Answer)
	}
	exec := engine.Exec{Ops: []engine.ExecOp{{Query: &q}}}
	cmd := exec.AppendTo(make([]byte, 0, op.Size+64))
	c.passOn()
	s := c.replies.Enqueue(unwrap, len(cmd)+c.replyRoom(op))
	reserve, _ := s.Callbacks()
	c.s.backend.Submit(raft.Proposal{Command: cmd, Require: raft.Majority, Timeout: c.s.limits.RequestTimeout, Reserve: reserve}, func(r raft.Reply, err error) {
		r.Zones = 0 // a read wrote nothing, so WAIT must not count it
		if err == nil && r.Code == errs.OK && r.Stream != nil && len(r.Stream.Exec) == 1 {
			switch x := &r.Stream.Exec[0]; {
			case x.Answer != nil && streamcmd.IsTruncated(&q, x.Answer):
				go c.continueRangeLater(s, &q, r)
				return
			case x.Answer != nil, x.Result.Code != errs.OK && render.IsCommandResult(x.Result.Code):
				s.Complete(r, nil)
				return
			}
		}
		// The read could not be served through the Raft log, or its result was lost in a change of leader. Retry it as a query.
		go c.retryRead(s, q, writes)
	})
}

// continueRangeLater continues a truncated pipelined read once all earlier commands have completed.
func (c *conn) continueRangeLater(s *replies.Slot, q *engine.Query, r raft.Reply) {
	err := net.ErrClosed
	if s.AwaitTurn(context.Background(), memory.LargeBytes) {
		err = pager{c.memory, s.Held(), c.query}.finish(q, r.Stream.Exec[0].Answer)
	}
	s.Complete(r, err)
}

// retryRead repeats a failed pipelined read as a query, once all earlier commands have completed. writes is the client's write count when
// the read was first submitted. If the client has written since, a read of a data type fails, because it could see that later write.
func (c *conn) retryRead(s *replies.Slot, q engine.Query, writes uint64) {
	if !s.AwaitTurn(context.Background(), math.MaxInt) {
		s.Complete(raft.Reply{}, net.ErrClosed)
		return
	}
	a, err := pager{c.memory, s.Held(), c.query}.read(&q)
	if err == nil && q.Kind == engine.QueryCall && c.writes.Load() != writes {
		err = errs.New(errs.Overloaded, "the read could not be served ahead of later writes in the pipeline")
	}
	s.Complete(raft.Reply{Result: engine.Result{Stream: &engine.StreamResult{Exec: []engine.ExecResult{{Answer: &a}}}}}, err)
}
