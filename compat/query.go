package compat

import (
	"math"
	"net"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// readsStale reports whether the client is given this node's state as it stands. Many clients send READONLY whenever they
// connect; where every node shows itself as the primary, only one that says it knows of stale answers means that.
func (c *conn) readsStale() bool {
	if !c.readOnly || !c.s.opts.Cluster && !c.capaStale {
		return false
	}
	_, leads := c.s.backend.Leading()
	return !leads
}

// read asks the engine.
func (c *conn) read(q *engine.Query) (engine.Answer, error) {
	if c.speculation != nil {
		return c.speculation.Query(q)
	}
	stale := c.readsStale()
	if (!stale || c.answering) && !c.settle() {
		return engine.Answer{}, net.ErrClosed
	}
	if c.awaitLarge(); stale {
		return c.wholeAnswer(q, c.s.backend.StaleQuery)
	}
	return c.wholeAnswer(q, c.ask)
}

// ask asks the engine for what holds at present.
func (c *conn) ask(q engine.Query) (engine.Answer, error) {
	ctx, cancel := c.requestContext()
	defer cancel()
	return c.s.backend.Query(ctx, q)
}

func (c *conn) wholeAnswer(q *engine.Query, ask func(engine.Query) (engine.Answer, error)) (engine.Answer, error) {
	a, err := ask(*q)
	if err == nil {
		err = c.goOn(q, &a, ask)
	}
	return a, err
}

// goOn asks for what an answer to XRANGE lacks, as far as there is room for the reply: whoever pages with COUNT takes a short page for
// the last one.
func (c *conn) goOn(q *engine.Query, a *engine.Answer, ask func(engine.Query) (engine.Answer, error)) error {
	if !cutShort(q, a) {
		return nil
	}
	read := &a.Stream.Reads[0]
	size, room := entryBytes(read.Entries), c.rangeRoom()
	for read.Cut && len(read.Entries) > 0 && len(a.InParts()) == 0 {
		rest, next := *q.Stream, *q
		next.Stream = &rest
		if rest.Count > 0 {
			rest.Count -= uint64(len(read.Entries))
		}
		if last := read.Entries[len(read.Entries)-1].ID; rest.Reverse {
			rest.End, _ = last.Prev()
		} else {
			rest.Start, _ = last.Next()
		}
		more, err := ask(next)
		if err != nil {
			return err
		}
		behind := &more.Stream.Reads[0]
		size += entryBytes(behind.Entries)
		if size > room || len(more.InParts()) > 0 {
			return nil
		}
		read.Entries, read.Cut = append(read.Entries, behind.Entries...), behind.Cut
		if len(behind.Entries) == 0 {
			return nil
		}
	}
	return nil
}

// cutShort reports whether the answer to XRANGE lacks entries that did not fit it.
func cutShort(q *engine.Query, a *engine.Answer) bool {
	return q.Kind == engine.QueryStreamRange && len(a.Stream.Reads) == 1 && a.Stream.Reads[0].Cut
}

// rangeRoom is how large the reply to XRANGE may be: a quarter of what a client may leave untaken, and of what is left of the budget.
func (c *conn) rangeRoom() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(c.s.limits.OutputBytes/4-len(c.out.B)-c.writing-c.behind, int(c.s.memory.max-c.s.memory.used.Load())/4)
}

// submitRead has a read answered at its place in the log, so that what stands behind it in the pipeline need not wait for the
// writes before it. Only writes wait for a read of entries (beforeWrite).
func (c *conn) submitRead(op *operation) {
	q, word := *op.query, op.word
	c.reading = c.reading || q.Kind == engine.QueryStreamRange || q.Kind == engine.QueryStreamRead
	c.getting = c.getting || q.Kind == engine.QueryString || op.call != nil && op.call.LargeReply
	writes := c.writes.Load()
	s := c.newSlot()
	s.silent = c.silence()
	s.word = func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
		if r.Stream == nil {
			word(w, r, nil) // a refusal
			return
		}
		x := &r.Stream.Exec[0]
		if x.Answer != nil && x.Answer.Stream != nil {
			x.Answer.Stream.DropGone()
		}
		word(w, &x.Result, x.Answer)
	}
	exec := engine.Exec{Ops: []engine.ExecOp{{Query: &q}}}
	cmd := exec.AppendTo(make([]byte, 0, op.size+64))
	c.passOn()
	c.enqueue(s, len(cmd)+c.replyRoom(op))
	c.s.backend.Submit(raft.Proposal{Command: cmd, Require: raft.Majority, Timeout: c.s.limits.RequestTimeout}, func(r raft.Reply, err error) {
		r.Zones = 0 // it wrote nothing
		if err == nil && r.Code == errs.OK && r.Stream != nil && len(r.Stream.Exec) == 1 {
			switch x := &r.Stream.Exec[0]; {
			case x.Answer != nil && cutShort(&q, x.Answer):
				go s.goOnLater(&q, r)
				return
			case x.Answer != nil, x.Result.Code != errs.OK && isRefusal(x.Result.Code):
				s.complete(r, nil)
				return
			}
		}
		// The log takes no more, or it was asked twice, over a change of leaders. A read can always be asked again.
		go s.askLater(q, writes)
	})
}

// goOnLater completes what XRANGE was given at its place, once all that stands before it has its outcome.
func (s *slot) goOnLater(q *engine.Query, r raft.Reply) {
	if s.awaitTurn(math.MaxInt) {
		s.complete(r, s.c.goOn(q, r.Stream.Exec[0].Answer, s.c.ask))
	}
}

// askLater asks a query once all that stands before it has its outcome. writes is conn.writes at the query's place in the pipeline: a
// data command fails rather than show the effect of a later write.
func (s *slot) askLater(q engine.Query, writes uint64) {
	if !s.awaitTurn(math.MaxInt) {
		return
	}
	a, err := s.c.wholeAnswer(&q, s.c.ask)
	if err == nil && q.Kind == engine.QueryCall && s.c.writes.Load() != writes {
		err = errs.New(errs.Overloaded, "the read could not be served ahead of later writes in the pipeline")
	}
	s.complete(raft.Reply{Result: engine.Result{Stream: &engine.StreamResult{Exec: []engine.ExecResult{{Answer: &a}}}}}, err)
}
