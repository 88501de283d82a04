package streamcmd

import (
	"math"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func buildXLen(_ *Parser, a [][]byte) (operation.Op, error) {
	return operation.Op{
		Query: new(query.StreamLen{Key: string(a[1])}.Pack()), Block: operation.NoBlock,
		Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
			switch r.Code {
			case errs.OK:
				n, _ := query.StreamLen{}.UnpackAnswer(*a)
				w.Int(int64(n))
			case errs.TopicNotFound:
				w.Int(0)
			default:
				w.Error(render.CodeText(r.Code))
			}
		},
	}, nil
}

func buildRange(reverse bool) func(*Parser, [][]byte) (operation.Op, error) {
	return func(_ *Parser, a [][]byte) (operation.Op, error) {
		from, to := a[2], a[3]
		if reverse {
			from, to = to, from
		}
		start, end, text := parseRange(from, to)
		if text != "" {
			return fail(text)
		}
		count := int64(-1)
		for i := 4; i < len(a); i++ {
			if !command.Is(a[i], "count") || i+1 == len(a) {
				return fail(argv.ErrSyntax)
			}
			i++
			n, ok := resp.ParseInt(a[i])
			if !ok {
				return fail(argv.ErrNotInteger)
			}
			count = max(n, 0)
		}
		q := query.StreamRange{Key: string(a[1]), Start: start, End: end, Count: uint64(max(count, 0)), Reverse: reverse}
		if count == 0 {
			// COUNT 0 returns no entries, but the reply still depends on the key's existence and type.
			return streamExists(q.Key, func(w *resp.Buffer, exists bool) {
				if exists {
					w.NullArray()
				} else {
					w.Array(0)
				}
			}), nil
		}
		return operation.Op{Query: new(q.Pack()), Block: operation.NoBlock, Format: formatRange}, nil
	}
}

// ErrRangeTooLarge is the reply to a read that stays truncated.
const ErrRangeTooLarge = "ERR the reply would be too large, use COUNT or a narrower range"

// formatRange writes the reply to XRANGE. A truncated result is an error, because the client would take it
// for the whole range.
func formatRange(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
	var read proto.StreamRead
	if r.Code == errs.OK {
		read, _ = query.StreamRange{}.UnpackAnswer(*a)
	}
	switch {
	case r.Code == errs.TopicNotFound:
		w.Array(0)
	case render.Failed(w, r), lostParts(w, read):
	case read.Cut:
		w.Error(ErrRangeTooLarge)
	default:
		writeEntries(w, read.Entries, false)
	}
}

// lostParts writes an error if a large entry was deleted before its parts were loaded. That is left only to the reads of a transaction,
// which cannot be repeated.
func lostParts(w *resp.Buffer, reads ...proto.StreamRead) bool {
	for _, read := range reads {
		for i := range read.Entries {
			if read.Entries[i].Deleted {
				w.Error("ERR a large entry was removed during the read") // TRYAGAIN could make a client repeat the writes
				return true
			}
		}
	}
	return false
}

// writeEntries writes an array of entries. The buffer grows once: growing it by appends would copy a large reply five times.
func writeEntries(w *resp.Buffer, entries []proto.StreamEntry, claim bool) {
	w.B = render.Grow(w.B, render.EntryBytes(entries))
	w.Array(len(entries))
	for i := range entries {
		writeEntry(w, &entries[i], claim)
	}
}

// writeEntry writes an entry's ID and fields and, with claim, its idle time and delivery count.
func writeEntry(w *resp.Buffer, e *proto.StreamEntry, claim bool) {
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

// IsTruncated reports whether the engine has cut a read short of what the client asked for.
func IsTruncated(q *proto.Query, a *proto.Answer) bool {
	switch q.Kind {
	case proto.QueryPendingRange:
		n := uint64(len(a.Stream.Pending.Entries))
		return n >= limits.PendingPerReadMax && n < q.Stream.Count && a.Stream.Count == 0
	case proto.QueryStreamRange, proto.QueryStreamRead:
		return q.Stream.Size == 0 && q.Stream.Total == 0 &&
			slices.ContainsFunc(a.Stream.Reads, func(r proto.StreamRead) bool { return r.Cut })
	}
	return false
}
