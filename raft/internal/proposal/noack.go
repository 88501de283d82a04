package proposal

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/settle"
)

// settleTimeout limits how long a reply waits for its entries to be acknowledged or taken back.
const settleTimeout = 5 * time.Second

// readGroupPrefix is the kind and version with which each XREADGROUP begins.
var readGroupPrefix = (&proto.StreamReadGroup{}).AppendTo(nil)[:2]

// withAck is integrity.ReadGuard.WithAck, also for the reads in a MULTI.
func withAck(guard integrity.ReadGuard, q *command.Request) []byte {
	if !q.Is(trait.Multi) || !bytes.Contains(q.Bytes, readGroupPrefix) {
		return guard.WithAck(q.Bytes)
	}
	c, _ := proto.DecodeCommand(q.Bytes)
	multi, ok := c.(*proto.Exec)
	changed := false
	for i := 0; ok && i < len(multi.Ops); i++ {
		if read, ok := multi.Ops[i].Command.(*proto.StreamReadGroup); ok && guard.WithAck(read.AppendTo(nil)) != nil {
			read.NoAck, changed = false, true
		}
	}
	if !changed {
		return nil
	}
	return multi.AppendTo(nil)
}

// settleGroupRead completes each XREADGROUP and claim in a command. loadErr is the error of
// loading its result, and the returned error replaces it.
//
// The group has passed the entries, so those that cannot be sent are made pending again. In a stream
// that drops acknowledged entries those of NOACK would be gone by now. Such a read is therefore logged without
// NOACK, and acknowledged once it is loaded.
func (l *Leader) settleGroupRead(q *command.Request, r *proto.StreamResult, loadErr error) error {
	pending := withAck(l.batcher.env.guard, q) != nil
	if loadErr == nil && !pending && len(r.InParts()) == 0 {
		return nil
	}
	c, _ := proto.DecodeCommand(q.Bytes)
	if loadErr == nil && !hasNoAck(c) && !l.damaged() {
		return nil
	}
	switch c := c.(type) {
	case *proto.StreamReadGroup:
		return l.searchStreams(c, r, pending)
	case *proto.StreamAutoClaim:
		return l.searchPending(c, r)
	case *proto.StreamClaim:
		return l.settleClaim(c, r, time.Now())
	case *proto.Exec:
		return l.settleExec(c, r, pending)
	}
	return loadErr
}

func hasNoAck(c proto.Command) bool {
	if multi, ok := c.(*proto.Exec); ok {
		return slices.ContainsFunc(multi.Ops, func(op proto.ExecOp) bool { return hasNoAck(op.Command) })
	}
	read, ok := c.(*proto.StreamReadGroup)
	return ok && read.NoAck
}

// settleExec settles each operation of a transaction, so that an unreadable entry fails no other
// operation. It repeats none, because that would not be atomic.
func (l *Leader) settleExec(c *proto.Exec, r *proto.StreamResult, pending bool) (unknown error) {
	start := time.Now()
	for i := range r.Exec {
		var err error
		x := &r.Exec[i]
		switch read, isRead := c.Ops[i].Command.(*proto.StreamReadGroup); {
		case x.Result.Stream == nil:
			err = l.loadWhole(&proto.StreamResult{Exec: r.Exec[i : i+1]})
		case isRead:
			err = l.sendReadable(read, x.Result.Stream, pending && read.NoAck, start)
		default:
			err = l.settleClaim(c.Ops[i].Command, x.Result.Stream, start)
		}
		if errs.CodeOf(err) == errs.Unreadable {
			x.Result, x.Answer = proto.Result{Code: errs.Unreadable}, nil
		} else if err != nil {
			unknown = err
		}
	}
	return unknown
}

// settleClaim leaves the readable entries in the result of a claim, and ignores other commands. A claim
// of only unreadable entries succeeds too: an error would lose its cursor or its remaining IDs.
func (l *Leader) settleClaim(c proto.Command, r *proto.StreamResult, start time.Time) error {
	page := proto.StreamRead{Entries: r.Entries}
	switch c := c.(type) {
	case *proto.StreamClaim:
		page.Key = c.Key
	case *proto.StreamAutoClaim:
		page.Key = c.Key
	default:
		return nil
	}
	d := l.delivery(c, start)
	err := d.LoadPage(&page)
	r.Entries = page.Entries
	return cmp.Or(err, d.Unsettled)
}

// searchPending is settleClaim, but follows the cursor while it finds only unreadable entries. Those
// stay claimable, so a client that always starts at 0-0 would never pass them.
func (l *Leader) searchPending(c *proto.StreamAutoClaim, r *proto.StreamResult) error {
	for start := time.Now(); len(r.Entries) > 0; {
		err := l.settleClaim(c, r, start)
		if err != nil || len(r.Entries)+len(r.Deleted) > 0 || r.Next == (proto.StreamID{}) || time.Since(start) > searchTimeout {
			return err
		}
		c.Start = r.Next
		next, applied := l.await(c)
		if !applied {
			return errs.Of(errs.OutcomeUnknown)
		}
		if next.Stream != nil {
			*r = *next.Stream
		}
	}
	return nil
}

// searchStreams is sendReadable, but repeats a read of new entries while it finds only unreadable ones.
// XREADGROUP cannot hold those back, so the search of a receive passes them.
func (l *Leader) searchStreams(c *proto.StreamReadGroup, r *proto.StreamResult, pending bool) error {
	start := time.Now()
	failure := l.sendReadable(c, r, pending, start)
	if failure == nil || slices.ContainsFunc(c.Streams, func(p proto.StreamPosition) bool { return !settle.ReadsNew(p) }) {
		return failure
	}
	searches := make([]search, len(c.Streams))
	for i, p := range c.Streams {
		searches[i] = search{l: l, start: start, delay: integrity.RedeliveryDelay, undone: true,
			receive: proto.Receive{Topic: p.Key, Group: c.Group, Visibility: time.Minute, Existing: true}}
	}
	for c.Park, c.RestMiB = false, 0; errs.CodeOf(failure) == errs.Unreadable && time.Since(start) < searchTimeout; {
		for i := range searches {
			searches[i].step()
			if !searches[i].undone {
				return errs.Of(errs.OutcomeUnknown).With(failure)
			}
		}
		next, applied := l.await(c)
		if !applied {
			return errs.Of(errs.OutcomeUnknown).With(failure)
		}
		if next.Stream == nil {
			break
		}
		*r = *next.Stream
		failure = l.sendReadable(c, r, pending, start)
	}
	return failure
}

// sendReadable leaves the readable entries in a result, and fails if there are only others. pending
// says that the read was logged without NOACK.
func (l *Leader) sendReadable(c *proto.StreamReadGroup, r *proto.StreamResult, pending bool, start time.Time) error {
	d := l.delivery(c, start)
	var history proto.StreamResult
	for _, page := range r.Reads {
		if d.IsHistory(&page) {
			history.Reads = append(history.Reads, page)
		}
	}
	if err := l.loadWhole(&history); err != nil { // a gap would tell the consumer that an entry is not pending
		return d.Abort(r, err)
	}
	for i := range r.Reads {
		if d.IsHistory(&r.Reads[i]) {
			continue
		}
		if err := d.LoadPage(&r.Reads[i]); err != nil {
			return d.Abort(r, err)
		}
	}
	r.Reads = slices.DeleteFunc(r.Reads, func(page proto.StreamRead) bool { return len(page.Entries) == 0 && !d.IsHistory(&page) })
	if len(r.Reads) == 0 && d.Unreadable != nil {
		return d.Abort(r, d.Unreadable)
	}
	switch {
	case !pending:
	case c.RestMiB == 0:
		d.Acknowledge(r.Reads...)
	case r.Rest == nil && len(r.Reads) > 0:
		// A rest without NoAck has the client's node acknowledge all entries, which it can take back until then.
		r.Rest = new(proto.StreamRest)
	}
	return nil
}

// delivery returns what settles the result of a command. Its search ends at searchTimeout from start.
func (l *Leader) delivery(c proto.Command, start time.Time) *settle.Delivery {
	return &settle.Delivery{
		Command: c, SearchTime: searchTimeout - time.Since(start), Warn: l.env.Warn,
		Load: func(_ string, entries []proto.StreamEntry) ([]proto.StreamEntry, error) {
			r := proto.StreamResult{Entries: slices.Clone(entries)}
			err := l.loadWhole(&r)
			return r.Entries, err
		},
		Propose: func(cmd proto.Command) (proto.Result, error) {
			r, applied := l.await(cmd)
			if !applied {
				return r, errs.Of(errs.OutcomeUnknown)
			}
			return r, nil
		},
	}
}

// loadWhole loads a result's entries, and checks the parts of large ones, which the caller loads.
func (l *Leader) loadWhole(r *proto.StreamResult) error {
	err := l.env.Engine.LoadResult(&proto.Result{Stream: r})
	for _, entry := range r.InParts() {
		for large, i := *entry.Parts().Large, uint32(0); i < large.Parts && err == nil; i++ {
			_, err = l.env.Engine.LoadPart(large, i)
		}
	}
	if err == nil || errs.CodeOf(err) == errs.MessageNotFound {
		return nil
	}
	return integrity.ReadError(errs.Of(errs.OutcomeUnknown).With(err))
}

// await proposes one of the leader's own commands, and waits so that the client sees its effect.
func (l *Leader) await(cmd proto.Command) (r proto.Result, applied bool) {
	pause.Point("payloads: settle")
	done := make(chan bool, 1)
	o := &command.Op{Request: command.OwnRequest(cmd), Urgent: true,
		From: command.OriginFunc(func(_ *command.Op, out command.Outcome) { done <- out.Kind == command.Replied })}
	l.batcher.enqueue(o)
	select {
	case applied = <-done:
	case <-time.After(settleTimeout):
	}
	if applied {
		r = o.Reply.Result
	}
	return r, applied
}
