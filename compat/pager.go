package compat

import (
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// pager completes reads that are too large for one answer of the engine, within the memory budget.
// A client that pages with COUNT takes a short reply for the last.
type pager struct {
	memory *memory.Client
	// held is the memory that the reply has reserved.
	held *int64
	ask  func(engine.Query) (engine.Answer, error)
}

func (p pager) read(q *engine.Query) (engine.Answer, error) {
	if q.Kind == engine.QueryCall || q.Kind == engine.QueryString {
		return p.readValue(*q)
	}
	a, err := p.ask(*q)
	if err == nil && streamcmd.IsTruncated(q, &a) {
		err = p.finish(q, &a)
	}
	return a, err
}

// readValue reads from keys. The size of a large reply is known only when it has been built. Unless
// it is the client's turn to exceed the budget, the read is tried with growing bounds.
func (p pager) readValue(q engine.Query) (engine.Answer, error) {
	q.Max = 1 // makes the engine refuse a large read
	for bound := 2 * memory.LargeBytes; ; bound *= 2 {
		a, err := p.ask(q)
		if errs.CodeOf(err) != errs.ReplyTooLarge || q.Max == 0 {
			return a, err
		}
		unbounded, err := p.memory.ReserveUnknown(p.held, int64(bound))
		if err != nil {
			return a, err
		}
		if q.Max = bound; unbounded || bound >= limits.TransactionBytesMax {
			q.Max = 0
		}
	}
}

// finish fetches the rest of a truncated read. It stays truncated if it exceeds the limit of a reply.
func (p pager) finish(q *engine.Query, a *engine.Answer) error {
	if q.Kind == engine.QueryPendingRange {
		return p.finishPending(*q, a.Stream)
	}
	room := limits.TransactionBytesMax - render.PartBytes(render.Unloaded(a.InParts()))
	for i := range a.Stream.Reads {
		for read := &a.Stream.Reads[i]; read.Cut; {
			more, err := p.ask(streamcmd.RestOf(q, read))
			if err != nil {
				return err
			}
			page := &more.Stream.Reads[0]
			size := int64(render.EntryBytes(page.Entries))
			if room -= size + render.PartBytes(render.Unloaded(more.InParts())); room < 0 {
				return nil
			}
			if err := p.memory.Reserve(p.held, size); err != nil {
				return err
			}
			read.Entries, read.Cut = append(read.Entries, page.Entries...), page.Cut
			if len(page.Entries) == 0 {
				break
			}
		}
	}
	return nil
}

// finishPending completes XPENDING. It sets a.Count, which tells streamcmd.IsTruncated that nothing is missing.
func (p pager) finishPending(q engine.Query, a *engine.StreamAnswer) error {
	rest, page := *q.Stream, a.Pending.Entries
	for q.Stream = &rest; len(page) == limits.PendingPerReadMax && rest.Count > limits.PendingPerReadMax; {
		next, ok := page[len(page)-1].ID.Next()
		if !ok {
			break
		}
		rest.Start, rest.Count = next, rest.Count-limits.PendingPerReadMax
		if err := p.memory.Reserve(p.held, memory.LargeBytes); err != nil {
			return err
		}
		more, err := p.ask(q)
		if err != nil {
			return err
		}
		page = more.Stream.Pending.Entries
		a.Pending.Entries = append(a.Pending.Entries, page...)
	}
	a.Count = uint64(len(a.Pending.Entries))
	return nil
}
