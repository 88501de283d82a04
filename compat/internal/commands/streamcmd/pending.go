package streamcmd

import (
	"cmp"
	"math"
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

func buildXAck(_ *Parser, a [][]byte) (operation.Op, error) {
	ids, ok := parseIDs(a[3:])
	if !ok {
		return unlessMissing(string(a[1]), string(a[2]), errInvalidID, missingIsZero), nil
	}
	return operation.Op{Command: &proto.StreamAck{Key: argv.View(a[1]), Group: argv.View(a[2]), IDs: ids}, Format: render.CountOrZero,
		Size: len(a[1]) + len(a[2]) + 20*len(ids), Runs: len(ids) == 1}, nil
}

func buildXClaim(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[1]), string(a[2])
	// Valkey reports a missing group before an invalid argument.
	bad := func(text string) (operation.Op, error) {
		return unlessMissing(key, group, text, func(w *resp.Buffer, _ bool) { w.Error(errNoGroup(key, group)) }), nil
	}
	cmd := &proto.StreamClaim{Key: key, Group: group, Consumer: string(a[3]), Idle: -1, Time: -1, RetryCount: -1}
	n, ok := resp.ParseInt(a[4])
	if !ok {
		return bad("ERR Invalid min-idle-time argument for XCLAIM")
	}
	cmd.MinIdle = max(n, 0)
	i := 5
	for ; i < len(a); i++ {
		id, ok := parseID(a[i], 0, false)
		if !ok {
			break
		}
		cmd.IDs = append(cmd.IDs, id)
	}
	for ; i < len(a); i++ {
		more := i+1 < len(a)
		switch opt := a[i]; {
		case command.Is(opt, "force"):
			cmd.Force = true
		case command.Is(opt, "justid"):
			cmd.JustID = true
		case more && command.Is(opt, "idle"):
			i++
			if n, ok = resp.ParseInt(a[i]); !ok {
				return bad("ERR Invalid IDLE option argument for XCLAIM")
			}
			// A delivery time in the future or before 1970 becomes now.
			if n < 0 || n > time.Now().UnixMilli() {
				n = 0
			}
			cmd.Idle, cmd.Time = n, -1
		case more && command.Is(opt, "time"):
			i++
			if n, ok = resp.ParseInt(a[i]); !ok {
				return bad("ERR Invalid TIME option argument for XCLAIM")
			}
			cmd.Idle, cmd.Time = -1, n
			if n < 0 {
				cmd.Idle, cmd.Time = 0, -1
			}
		case more && command.Is(opt, "retrycount"):
			i++
			if n, ok = resp.ParseInt(a[i]); !ok {
				return bad("ERR Invalid RETRYCOUNT option argument for XCLAIM")
			}
			cmd.RetryCount = max(n, -1)
		case more && command.Is(opt, "lastid"):
			i++
			if cmd.LastID, ok = parseID(a[i], 0, false); !ok {
				return bad(errInvalidID)
			}
		default:
			return bad("ERR Unrecognized XCLAIM option '" + argv.Clip(opt, 4096) + "'")
		}
	}
	size := len(a[1]) + len(a[2]) + len(a[3]) + 20*len(cmd.IDs) + 64
	paged := len(cmd.IDs) > 1 && !cmd.JustID
	return operation.Op{Command: cmd, Size: size, Paged: paged, Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		if DeliveryCut(cmd, r) {
			w.Error(errDeliveryTooLarge)
		} else if !noGroup(w, r, key, group) {
			writeClaimed(w, r, cmd.JustID)
		}
	}}, nil
}

// writeClaimed writes claimed entries, or their IDs.
func writeClaimed(w *resp.Buffer, r *proto.Result, justID bool) {
	if r.Stream == nil {
		w.Array(0)
		return
	}
	entries := r.Stream.Entries
	w.Array(len(entries))
	for i := range entries {
		if justID {
			render.ID(w, entries[i].ID)
		} else {
			writeEntry(w, &entries[i], false)
		}
	}
}

func buildXAutoClaim(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[1]), string(a[2])
	cmd := &proto.StreamAutoClaim{Key: key, Group: group, Consumer: string(a[3]), Count: 100}
	n, ok := resp.ParseInt(a[4])
	if !ok {
		return fail("ERR Invalid min-idle-time argument for XAUTOCLAIM")
	}
	cmd.MinIdle = max(n, 0)
	var text string
	cmd.Start, text = parseRangeStart(a[5])
	if text != "" {
		return fail(text)
	}
	for i := 6; i < len(a); i++ {
		switch {
		case i+1 < len(a) && command.Is(a[i], "count"):
			i++
			n, ok := resp.ParseInt(a[i])
			if !ok || n < 1 || n > math.MaxInt64/16 {
				return fail("ERR COUNT must be > 0")
			}
			cmd.Count = uint64(n)
		case command.Is(a[i], "justid"):
			cmd.JustID = true
		default:
			return fail(argv.ErrSyntax)
		}
	}
	return operation.Op{Command: cmd, Polls: true, Size: len(a[1]) + len(a[2]) + len(a[3]) + 64, Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		if noGroup(w, r, key, group) {
			return
		}
		s := cmp.Or(r.Stream, &proto.StreamResult{})
		w.Array(3)
		render.ID(w, s.Next)
		writeClaimed(w, r, cmd.JustID)
		w.Array(len(s.Deleted))
		for _, id := range s.Deleted {
			render.ID(w, id)
		}
	}}, nil
}

func buildXPending(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[1]), string(a[2])
	if len(a) != 3 && (len(a) < 6 || len(a) > 9) {
		return fail(argv.ErrSyntax)
	}
	summary := query.Pending{Key: key, Group: group}
	if len(a) == 3 {
		return operation.Read(summary, func(w *resp.Buffer, r *proto.Result, p proto.PendingInfo) {
			if !noGroup(w, r, key, group) {
				writePendingSummary(w, &p)
			}
		}), nil
	}
	asked := query.PendingRange{Key: key, Group: group}
	at := 3
	var ok bool
	if command.Is(a[3], "idle") {
		if asked.MinIdle, ok = resp.ParseInt(a[4]); !ok {
			return fail(argv.ErrNotInteger)
		}
		if len(a) < 8 {
			return fail(argv.ErrSyntax)
		}
		at = 5
	}
	count, ok := resp.ParseInt(a[at+2])
	if !ok {
		return fail(argv.ErrNotInteger)
	}
	var text string
	asked.Start, asked.End, text = parseRange(a[at], a[at+1])
	if text != "" {
		return fail(text)
	}
	if at+3 < len(a) {
		asked.Consumer = string(a[at+3])
	}
	hasConsumer := at+3 < len(a)
	asked.Count = uint64(max(count, 0))
	none := count <= 0 || hasConsumer && asked.Consumer == ""
	q := new(asked.Pack())
	if none {
		// The result is empty, but a missing group is still an error.
		*q = summary.Pack()
	}
	return operation.Op{Query: q, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		switch {
		case noGroup(w, r, key, group):
		case none:
			w.Array(0)
		case IsTruncated(q, a):
			w.Error(ErrRangeTooLarge)
		default:
			entries, _ := query.PendingRange{}.UnpackAnswer(*a)
			w.Array(len(entries))
			for i := range entries {
				e := &entries[i]
				w.Array(4)
				render.ID(w, e.ID)
				w.String(e.Consumer)
				w.Int(e.Idle)
				writeDeliveries(w, e.Count)
			}
		}
	}}, nil
}

func writePendingSummary(w *resp.Buffer, p *proto.PendingInfo) {
	w.Array(4)
	w.Int(int64(p.Total))
	if p.Total == 0 {
		w.Null()
		w.Null()
		w.NullArray()
		return
	}
	render.ID(w, p.Min)
	render.ID(w, p.Max)
	w.Array(len(p.Consumers))
	for i := range p.Consumers {
		w.Array(2)
		w.String(p.Consumers[i].Name)
		w.Uint(p.Consumers[i].Pending)
	}
}

func buildXNack(_ *Parser, a [][]byte) (operation.Op, error) {
	key, group := string(a[1]), string(a[2])
	cmd := &proto.StreamNack{Key: key, Group: group, RetryCount: -1}
	if text := parseNack(cmd, a); text != "" {
		// Valkey reports a missing group before an invalid argument.
		return unlessMissing(key, group, text, func(w *resp.Buffer, _ bool) { w.Error(errNoGroup(key, group)) }), nil
	}
	return operation.Op{Command: cmd, Size: len(key) + len(group) + 20*len(cmd.IDs), Format: func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		if !noGroup(w, r, key, group) {
			w.Int(r.Count)
		}
	}}, nil
}

// parseNack parses the arguments of XNACK after the group, and returns the error text, if any.
func parseNack(cmd *proto.StreamNack, a [][]byte) (text string) {
	switch command.Lower(a[3]) {
	case "silent":
		cmd.Mode = proto.NackSilent
	case "fail":
		cmd.Mode = proto.NackFail
	case "fatal":
		cmd.Mode = proto.NackFatal
	default:
		return "ERR mode must be SILENT, FAIL, or FATAL"
	}
	var ids [][]byte
	var ok bool
	for i := 4; i < len(a); i++ {
		more := i+1 < len(a)
		switch opt := a[i]; {
		case more && command.Is(opt, "ids"):
			ids, text = countedIDs(a[i:], "ERR numids must be a positive integer", "ERR number of IDs doesn't match numids")
			if text != "" {
				return text
			}
			i += 1 + len(ids)
		case command.Is(opt, "force"):
			cmd.Force = true
		case more && command.Is(opt, "retrycount"):
			i++
			if cmd.RetryCount, ok = resp.ParseInt(a[i]); !ok {
				return argv.ErrNotInteger
			}
			if cmd.RetryCount < 0 {
				return "ERR Invalid RETRYCOUNT value, must be >= 0"
			}
		default:
			return "ERR Unrecognized XNACK option '" + argv.Clip(opt, 4096) + "'"
		}
	}
	if ids == nil {
		return "ERR syntax error, expected IDS keyword"
	}
	if cmd.IDs, ok = parseIDs(ids); !ok {
		return errInvalidID
	}
	return ""
}

// FormatAcks writes the replies of n XACKs that were merged into one command.
func FormatAcks(w *resp.Buffer, n int, r *proto.Result, err error) {
	one := proto.Result{Code: r.Code, Count: r.Count}
	for i := range n {
		if r.Stream != nil && len(r.Stream.Statuses) == n {
			one.Count = 0
			if r.Stream.Statuses[i] == proto.StatusDeleted {
				one.Count = 1
			}
		}
		render.Outcome(w, render.CountOrZero, &one, err)
	}
}
