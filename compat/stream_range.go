package compat

import (
	"math"

	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

func buildXLen(_ *conn, a [][]byte) (operation.Op, bool) {
	return operation.Op{
		Query: &engine.Query{Kind: engine.QueryStreamLen, Topic: string(a[1])}, Block: operation.NoBlock,
		Format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			switch r.Code {
			case errs.OK:
				w.Int(int64(a.Stream.Count))
			case errs.TopicNotFound:
				w.Int(0)
			default:
				w.Error(render.CodeText(r.Code))
			}
		},
	}, true
}

func buildRange(reverse bool) func(c *conn, a [][]byte) (operation.Op, bool) {
	return func(c *conn, a [][]byte) (operation.Op, bool) {
		from, to := a[2], a[3]
		if reverse {
			from, to = to, from
		}
		start, end, text := parseRange(from, to)
		if text != "" {
			return c.fail(text)
		}
		count := int64(-1)
		for i := 4; i < len(a); i++ {
			if !is(a[i], "count") || i+1 == len(a) {
				return c.fail(argv.ErrSyntax)
			}
			i++
			n, ok := c.integer(a[i])
			if !ok {
				return operation.Op{}, false
			}
			count = max(n, 0)
		}
		q := &engine.Query{Kind: engine.QueryStreamRange, Topic: string(a[1]), Stream: &engine.StreamQuery{Start: start, End: end, Reverse: reverse}}
		if count == 0 {
			// COUNT 0 returns no entries, but the reply still depends on the key's existence and type.
			return streamExists(q.Topic, func(w *resp.Buffer, exists bool) {
				if exists {
					w.NullArray()
				} else {
					w.Array(0)
				}
			}), true
		}
		q.Stream.Count = uint64(max(count, 0))
		return operation.Op{Query: q, Block: operation.NoBlock, Format: formatRange}, true
	}
}

const errRangeTooLarge = "ERR the reply would be too large, use COUNT or a narrower range"

// formatRange writes the reply to XRANGE. A truncated result is an error, because the client would take it
// for the whole range.
func formatRange(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
	switch {
	case r.Code == errs.TopicNotFound, r.Code == errs.OK && len(a.Stream.Reads) == 0:
		w.Array(0)
	case render.Failed(w, r):
	case a.Stream.Reads[0].Cut:
		w.Error(errRangeTooLarge)
	default:
		writeEntries(w, a.Stream.Reads[0].Entries, false)
	}
}

// writeEntries writes an array of entries. The buffer grows once: growing it by appends would copy a large reply five times.
func writeEntries(w *resp.Buffer, entries []engine.StreamEntry, claim bool) {
	w.B = render.Grow(w.B, render.EntryBytes(entries))
	w.Array(len(entries))
	for i := range entries {
		writeEntry(w, &entries[i], claim)
	}
}

// writeEntry writes an entry's ID and fields and, with claim, its idle time and delivery count.
func writeEntry(w *resp.Buffer, e *engine.StreamEntry, claim bool) {
	if claim {
		w.Array(4)
	} else {
		w.Array(2)
	}
	render.ID(w, e.ID)
	if e.Deleted {
		w.NullArray()
	} else {
		w.Array(len(e.Fields))
		for _, f := range e.Fields {
			w.Bulk(f)
		}
	}
	if claim {
		w.Int(e.Idle)
		writeDeliveries(w, e.Count)
	}
}

// writeDeliveries writes an entry's delivery count. XNACK FATAL sets the count to the 32-bit maximum, which is reported as the 64-bit
// maximum, as in Redis.
func writeDeliveries(w *resp.Buffer, n uint64) {
	if n >= math.MaxUint32 {
		n = math.MaxInt64
	}
	w.Int(int64(n))
}
