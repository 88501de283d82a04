package streamcmd

import (
	"bytes"
	"strconv"
	"time"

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

// Tercet's extensions to Valkey: the TERCET commands and the extra options of XADD. All are opt-in, and all durations are whole seconds.

func seconds(n int64) time.Duration { return time.Duration(n) * time.Second }

func secondsOf(d time.Duration) int64 { return int64(d / time.Second) }

func buildParked(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[2]), string(a[3])
	q := query.StreamDeadLetters{Key: key, Group: group, Count: 10}
	for i := 4; i < len(a); i += 2 {
		if i+1 == len(a) {
			return fail(argv.ErrSyntax)
		}
		n, ok := resp.ParseInt(a[i+1])
		if !ok {
			return fail(argv.ErrNotInteger)
		}
		switch {
		case command.Is(a[i], "from") && n >= 0:
			q.From = uint64(n)
		case command.Is(a[i], "count") && n > 0:
			q.Count = uint64(min(n, limits.ParkedPerCommandMax))
		default:
			return fail(argv.ErrSyntax)
		}
	}
	return operation.Read(q, func(w *resp.Buffer, r *proto.Result, page query.DeadEntryPage) {
		if noGroup(w, r, key, group) {
			return
		}
		w.Array(2)
		w.Uint(page.Next)
		parked := page.Entries
		w.Array(len(parked))
		for i := range parked {
			p := &parked[i]
			w.Array(5)
			render.ID(w, p.Entry.ID)
			w.Array(len(p.Entry.Fields))
			for _, f := range p.Entry.Fields {
				w.Bulk(f)
			}
			w.Int(int64(p.Entry.Count))
			w.Int(p.Entry.Idle)
			if p.Error == "" {
				w.Null()
			} else {
				w.String(p.Error)
			}
		}
	}), nil
}

func buildParkedOp(op proto.ParkedOp) func(*Parser, [][]byte) (operation.Op, error) {
	return func(_ *Parser, a [][]byte) (operation.Op, error) {
		key, group := string(a[2]), string(a[3])
		cmd := &proto.Parked{Topic: key, Group: group, Op: op, Max: limits.ParkedPerCommandMax}
		if len(a) != 5 || !bytes.Equal(a[4], []byte("*")) {
			ids, ok := parseIDs(a[4:])
			if !ok {
				return fail(errInvalidID)
			}
			if len(ids) > limits.ParkedPerCommandMax {
				return fail("ERR at most " + strconv.Itoa(limits.ParkedPerCommandMax) + " IDs at a time")
			}
			cmd.Filter.Streams = ids
		}
		return operation.Op{Command: cmd, Size: len(key) + len(group) + 20*len(a), Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
			if !noGroup(w, r, key, group) {
				w.Int(r.Count)
			}
		}}, nil
	}
}

func buildCancel(parser *Parser, a [][]byte) (operation.Op, error) {
	s, text := parser.Cluster.Sealer()
	if s == nil {
		return fail(text)
	}
	id, err := s.ParseMessageID(string(a[3]))
	if err != nil {
		return fail("ERR invalid message ID: use the one that XADD with DELAY returned")
	}
	if id.Kind == proto.KindDuplicate {
		id = id.Original()
	}
	return operation.Op{Command: &proto.Delayed{Topic: string(a[2]), ID: id, Cancel: true}, Size: len(a[2]) + 32,
		Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
			switch r.Code {
			case errs.OK:
				w.Int(1)
			case errs.MessageNotFound, errs.Conflict, errs.TopicNotFound:
				w.Int(0)
			default:
				w.Error(render.CodeText(r.Code))
			}
		}}, nil
}

// formatExtendedAdd writes the reply to an XADD with extension options. It replies with the message ID if the entry has no stream ID,
// because it is delayed or its original is gone.
func formatExtendedAdd(s *proto.Sealer) render.Func {
	return func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		p := &r.Published
		if r.Code != errs.OK || p.Stream != (proto.StreamID{}) || p.Count != 1 {
			FormatAdd(w, r, a)
			return
		}
		id := p.ID(0)
		if id.Kind == proto.KindDuplicate {
			id = id.Original()
		}
		w.String(s.MessageID(id))
	}
}
