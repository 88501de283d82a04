package proposal

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/integrity"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// settleTimeout limits how long a reply waits for its entries to be acknowledged or taken back.
const settleTimeout = 5 * time.Second

// readGroupPrefix is the kind and version with which each XREADGROUP begins.
var readGroupPrefix = (&engine.StreamReadGroup{}).AppendTo(nil)[:2]

// withAck is integrity.ReadGuard.WithAck, also for the reads in a MULTI.
func withAck(guard integrity.ReadGuard, q *command.Request) []byte {
	if !q.Is(command.Multi) || !bytes.Contains(q.Bytes, readGroupPrefix) {
		return guard.WithAck(q.Bytes)
	}
	c, _ := engine.DecodeCommand(q.Bytes)
	multi, ok := c.(*engine.Exec)
	changed := false
	for i := 0; ok && i < len(multi.Ops); i++ {
		if read, ok := multi.Ops[i].Command.(*engine.StreamReadGroup); ok && guard.WithAck(read.AppendTo(nil)) != nil {
			read.NoAck, changed = false, true
		}
	}
	if !changed {
		return nil
	}
	return multi.AppendTo(nil)
}

// settleGroupRead completes the XREADGROUP in a command, if there is one. loadErr is the error of
// loading its result, and the returned error replaces it.
//
// The group has passed the entries, so those that cannot be sent are made pending again. In a stream
// that drops acknowledged entries those of NOACK would be gone by now. Such a read is therefore logged without
// NOACK, and acknowledged here.
func (l *Leader) settleGroupRead(q *command.Request, r *engine.StreamResult, loadErr error) error {
	pending := withAck(l.batcher.env.guard, q) != nil
	if loadErr == nil && !pending && len(r.InParts()) == 0 {
		return nil
	}
	switch c, _ := engine.DecodeCommand(q.Bytes); c := c.(type) {
	case *engine.StreamReadGroup:
		if c.NoAck || loadErr != nil || l.damaged() {
			return l.searchStreams(c, r, pending)
		}
	case *engine.Exec:
		// A transaction's reply fails as a whole.
		for i, op := range c.Ops {
			if read, ok := op.Command.(*engine.StreamReadGroup); ok && read.NoAck && r.Exec[i].Result.Stream != nil {
				if loadErr == nil {
					loadErr = l.loadWhole(r)
				}
				for _, s := range r.Exec[i].Result.Stream.Reads {
					switch {
					case !readsNew(read, s.Key):
					case loadErr != nil:
						l.takeBackEntries(s.Key, read.Group, s.Entries)
					case pending:
						l.acknowledgeEntries(s.Key, read.Group, s.Entries)
					}
				}
			}
		}
	}
	return loadErr
}

// searchStreams is sendReadable, but repeats the read while it finds only unreadable entries and the
// group has new ones left.
func (l *Leader) searchStreams(c *engine.StreamReadGroup, r *engine.StreamResult, pending bool) error {
	unread := func(p engine.StreamPosition) bool { return l.batcher.env.guard.HasUnread(p.Key, c.Group) }
	c.Park = false
	for start := time.Now(); ; {
		err := l.sendReadable(c, r, pending)
		if errs.CodeOf(err) != errs.Unreadable || len(r.Reads) > 0 || time.Since(start) > searchTimeout || !slices.ContainsFunc(c.Streams, unread) {
			return err
		}
		switch next, applied := l.await(c); {
		case !applied:
			return errs.Of(errs.OutcomeUnknown).With(err)
		case next.Stream == nil:
			return err
		default:
			*r = *next.Stream
		}
	}
}

// sendReadable leaves the readable entries in a result, and fails if there are only others. pending
// says that the read was logged without NOACK.
func (l *Leader) sendReadable(c *engine.StreamReadGroup, r *engine.StreamResult, pending bool) error {
	var (
		history engine.StreamResult
		failure error
		start   = time.Now()
		undone  = true
	)
	for _, s := range r.Reads {
		if !readsNew(c, s.Key) {
			history.Reads = append(history.Reads, s)
		}
	}
	historyErr := l.loadWhole(&history) // a gap would tell the consumer that an entry is not pending
	for i := range r.Reads {
		s := &r.Reads[i]
		if !readsNew(c, s.Key) {
			continue
		}
		var sent, back []engine.StreamEntry
		for _, entry := range s.Entries {
			if historyErr == nil && (failure == nil || time.Since(start) < searchTimeout) { // each failure asks the other members
				one := engine.StreamResult{Entries: []engine.StreamEntry{entry}}
				err := l.loadWhole(&one)
				if err == nil {
					sent = append(sent, one.Entries...)
					continue
				}
				failure = err
			}
			back = append(back, entry)
		}
		s.Entries = sent
		undone = l.takeBackEntries(s.Key, c.Group, back) && undone
		if pending {
			l.acknowledgeEntries(s.Key, c.Group, sent)
		}
	}
	r.Reads = slices.DeleteFunc(r.Reads, func(s engine.StreamRead) bool { return len(s.Entries) == 0 && readsNew(c, s.Key) })
	if len(r.Reads) > 0 {
		failure = nil
	}
	if failure = cmp.Or(historyErr, failure); failure != nil && undone {
		return integrity.ReadError(failure)
	}
	return failure
}

// readsNew reports whether a command reads a stream's new entries, and not its history.
func readsNew(c *engine.StreamReadGroup, key string) bool {
	return slices.ContainsFunc(c.Streams, func(p engine.StreamPosition) bool {
		return p.Key == key && (p.New || p.ID == engine.StreamIDMax)
	})
}

// loadWhole loads a result's entries, and checks the parts of large ones, which the caller loads.
func (l *Leader) loadWhole(r *engine.StreamResult) error {
	err := l.env.Engine.LoadResult(&engine.Result{Stream: r})
	for _, entry := range r.InParts() {
		for large, i := *entry.Parts().Large, uint32(0); i < large.Parts && err == nil; i++ {
			_, err = l.env.Engine.LoadPart(large, i)
		}
	}
	if err == nil || errs.CodeOf(err) == errs.MessageNotFound {
		return nil
	}
	return errs.Of(errs.OutcomeUnknown).With(err)
}

// takeBackEntries makes entries deliverable again, without counting a delivery, and reports whether it has.
func (l *Leader) takeBackEntries(key, group string, entries []engine.StreamEntry) bool {
	if len(entries) == 0 {
		return true
	}
	_, applied := l.await(&engine.StreamNack{Key: key, Group: group, IDs: idsOf(entries), Mode: engine.NackSilent, RetryCount: -1, Force: true})
	return applied
}

// acknowledgeEntries acknowledges the entries that NOACK would not have left pending.
func (l *Leader) acknowledgeEntries(key, group string, entries []engine.StreamEntry) {
	entries = slices.DeleteFunc(slices.Clone(entries), func(e engine.StreamEntry) bool { return e.Claimed })
	if len(entries) > 0 {
		l.await(&engine.StreamAck{Key: key, Group: group, IDs: idsOf(entries)})
	}
}

func idsOf(entries []engine.StreamEntry) []engine.StreamID {
	ids := make([]engine.StreamID, len(entries))
	for i := range entries {
		ids[i] = entries[i].ID
	}
	return ids
}

// await proposes one of the leader's own commands, and waits so that the client sees its effect.
func (l *Leader) await(cmd engine.Command) (r engine.Result, applied bool) {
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
