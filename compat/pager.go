package compat

import (
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// pager runs a read of any size within the memory budget. The whole reply comes from one query, so it
// shows one instant.
type pager struct {
	memory *memory.Client
	// held is the memory that the reply has reserved.
	held *int64
	ask  func(proto.Query) (proto.Answer, error)
}

// read returns the answer to q. The size of a large one is known only when it has been built. Unless
// it is the client's turn to exceed the budget, the query is tried with growing bounds.
func (p pager) read(q proto.Query) (proto.Answer, error) {
	ofKeys := q.Kind == proto.QueryCall
	if ofKeys {
		q.Max = 1 // makes the engine refuse a large read
	}
	for bound := 2 * memory.LargeBytes; ; bound *= 2 {
		a, err := p.ask(q)
		tooLarge := ofKeys && errs.CodeOf(err) == errs.ReplyTooLarge || err == nil && streamcmd.IsTruncated(&q, &a)
		if !tooLarge || q.Max == limits.TransactionBytesMax {
			if err == nil && q.Max > memory.LargeBytes {
				cutEntries(a.Stream, limits.TransactionBytesMax)
				p.memory.TakeOver(encodingCost(a.Stream))
			}
			return a, err
		}
		unbounded, err := p.memory.ReserveUnknown(p.held, int64(bound))
		if err != nil {
			return proto.Answer{}, err
		}
		q.Max = bound
		if unbounded || bound >= limits.TransactionBytesMax {
			q.Max = limits.TransactionBytesMax
		}
	}
}

// encodingCost returns about the memory for turning an answer into RESP.
func encodingCost(a *proto.StreamAnswer) budget.Cost {
	return budget.Buffer(len(a.Value)) + budget.Entries(render.ContentBytes(&proto.StreamResult{Reads: a.Reads}))
}

// cutEntries cuts an answer where its fields exceed room. The engine does not count the parts of large entries.
func cutEntries(a *proto.StreamAnswer, room int64) {
	for i := range a.Reads {
		read := &a.Reads[i]
		for n := range read.Entries {
			e := &read.Entries[n]
			for _, field := range e.Fields {
				room -= int64(len(field))
			}
			if e.Parts() != nil {
				room -= render.PartBytes(render.Unloaded([]*proto.StreamEntry{e}))
			}
			if room < 0 {
				read.Entries, read.Cut = read.Entries[:n], true
				break
			}
		}
	}
}
