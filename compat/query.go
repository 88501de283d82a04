package compat

import (
	"context"
	"math"
	"net"
	"time"

	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/replies"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/readcheck"
	"tercet.dev/tercet/raft"
)

// readRun is a run of consecutive reads that arrived together. They share one quorum check.
type readRun struct {
	check readcheck.Shared
	// open is set if the next command can continue the run.
	open bool
	// logged counts the reads of values that went through the log since one had to wait, and small is
	// set if that one had a small reply. Both cover only the current input.
	logged int
	small  bool
	// ctx carries check and the timeout, and is reused until renewAt.
	ctx     context.Context
	cancel  context.CancelFunc
	renewAt time.Time
	// query and answer spare the current command their allocation.
	query  engine.Query
	answer engine.Answer
}

// hold returns a copy of q that is valid until the next command. EXEC may need several.
func (r *readRun) hold(q engine.Query) *engine.Query {
	if r.query.Kind != 0 {
		return new(q)
	}
	r.query = q
	return &r.query
}

// context returns the context for a read of the run. Reads share one for a hundredth of the timeout,
// which spares each a timer.
func (r *readRun) context(timeout time.Duration) context.Context {
	if now := time.Now(); !now.Before(r.renewAt) {
		r.release()
		r.renewAt = now.Add(timeout / 100)
		r.ctx, r.cancel = context.WithDeadline(readcheck.With(context.Background(), &r.check), now.Add(timeout))
	}
	return r.ctx
}

func (r *readRun) release() {
	if r.cancel != nil {
		r.cancel()
	}
}

// add makes the current command part of the run, and returns the run.
func (r *readRun) add() *readRun {
	r.open = true
	return r
}

// nextCommand is called before each command. It starts a new run unless the previous command was added to this one.
func (r *readRun) nextCommand() {
	if !r.open {
		r.check.Reset()
	}
	r.open, r.query = false, engine.Query{}
}

// end is called before more input is read: those commands may have been sent after the run's check.
func (r *readRun) end() { r.open, r.small, r.logged, r.query = false, false, 0, engine.Query{} }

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

// read runs a query for the client. It first waits for the client's earlier commands to complete, unless the client has asked for stale
// reads.
func (c *conn) read(q *engine.Query) (engine.Answer, error) { return c.readWith(q, nil) }

// readWith is read as part of a run, or with nil alone.
func (c *conn) readWith(q *engine.Query, run *readRun) (engine.Answer, error) {
	stale := c.readsStale()
	if (!stale || c.answering) && !c.settle() {
		return engine.Answer{}, net.ErrClosed
	}
	if c.replies.AwaitLarge(); stale {
		return pager{c.memory, c.replies.Held(), c.s.backend.StaleQuery}.read(q)
	}
	return pager{c.memory, c.replies.Held(), func(q engine.Query) (engine.Answer, error) {
		if run == nil {
			return c.query(q)
		}
		return c.s.backend.Query(run.context(c.s.limits.RequestTimeout), q)
	}}.read(q)
}

// answerRead runs a read as part of the current run, and replies.
func (c *conn) answerRead(op *operation.Op) {
	r := c.readRun.add()
	var err error
	r.answer, err = c.readWith(op.Query, r)
	c.formatAnswer(&r.answer, err, op)
	if r.answer = (engine.Answer{}); r.waits(op) {
		r.small, r.logged = len(c.w.B) <= joinedBytes, 0
	}
	c.replies.Emit()
}

// query runs a linearizable query with a quorum check of its own.
func (c *conn) query(q engine.Query) (engine.Answer, error) {
	ctx, cancel := c.requestContext()
	defer cancel()
	return c.s.backend.Query(ctx, q)
}

// submitRead sends a pipelined read through the Raft log. The log orders it after the client's earlier writes, so the connection need not
// wait for those before it parses more commands. A later write that could delete entries does wait for the read; see beforeWrite.
func (c *conn) submitRead(op *operation.Op) {
	q, format := *op.Query, op.Format
	c.reading = c.reading || q.Kind == engine.QueryStreamRange || q.Kind == engine.QueryStreamRead ||
		q.Kind == engine.QueryPendingRange && q.Stream.Count > limits.PendingPerReadMax
	if returnsValues(op) {
		c.getting = true
		c.readRun.logged++
	}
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
