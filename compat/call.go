package compat

import (
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/conn/setrun"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// bindRow makes a row of engine/kv the handler of its command and subcommands.
func bindRow(row *kv.Command) {
	specs := []*command.Spec{command.Lookup(row.Name)}
	if subcommands := specs[0].Subcommands; len(subcommands) > 0 {
		specs = subcommands
	}
	for _, spec := range specs {
		if !strings.HasSuffix(spec.Name, "|help") {
			h := &handlers[spec.ID]
			h.call, h.name, h.build, h.audit = row, []byte(row.Name), rowBuilder(spec, row), auditingOf(row)
			h.effects |= effectsOf(row)
		}
	}
}

// effectsOf translates the row of a data command for the planner.
func effectsOf(row *kv.Command) pipeline.Effects {
	e := pipeline.Reads
	switch {
	case row.Writes() && row.Deletes():
		e = pipeline.Writes | pipeline.RemovesEntries | pipeline.RemovesValues
	case row.Writes():
		e = pipeline.Writes | pipeline.RemovesEntries
	case row.Unbounded:
		e |= pipeline.Unbounded
	case row.LargeReply:
		e |= pipeline.ReadsValues
	}
	if !row.NoRunner && !row.Flushes {
		e |= pipeline.Scriptable
	}
	return e
}

// rowBuilder returns the builder of a data command. The engine parses the arguments, so the operation
// has no command or query before bind: one that joins a batch never needs them.
func rowBuilder(spec *command.Spec, row *kv.Command) func(*conn, [][]byte) (operation.Op, bool) {
	reads := !row.Writes()
	return func(c *conn, a [][]byte) (operation.Op, bool) {
		if row.Flushes {
			if text := c.s.refuseFlush(row.Name, int(c.db)); text != "" {
				return c.fail(text)
			}
		}
		if text := permit.RefuseKeys(row, a, c.s.databases()); text != "" {
			return c.fail(text)
		}
		op := operation.Op{Call: row, Format: formatCall, Block: operation.NoBlock}
		for _, arg := range a {
			op.Size += len(arg) + 4
		}
		switch {
		case row.ListsKeys && !c.user.AllKeys():
			op.Format = formatKeysFor(c.user)
		case row.Correct != nil:
			op.Format = formatCorrected(row)
		case reads:
			op.Runs = len(a) <= runArgumentsMax
		case row.Name == "set":
			op.Runs = setrun.Accepts(a) && (c.runs.HasSets() || c.r.Buffered() > 0)
		}
		return op, true
	}
}

// bind gives the operation of a data command its engine command or query, and makes a query count its
// keyspace hits and misses. The operation then refers to args.
func (c *conn) bind(op *operation.Op, spec *command.Spec, args [][]byte) {
	if op.Call != nil {
		args[0] = handlers[spec.ID].name
		if op.Call.Writes() {
			op.Command = &proto.Call{DB: c.db, Args: args}
		} else {
			op.Query = callQuery(c.db, args)
		}
	}
	c.s.countLookups(op)
}

func callQuery(db uint8, args [][]byte) *proto.Query {
	return new(query.Call{DB: db, Args: argv.Strings(args)}.Pack())
}

// formatKeysFor returns formatCall for a list of keys, of which a user may read only some.
func formatKeysFor(user *acl.User) render.Func {
	return func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		if a == nil || a.Stream == nil {
			formatCall(w, r, nil)
		} else if v, err := kv.Decode(a.Stream.Value); err != nil {
			w.Error(render.ErrUnknownOutcome)
		} else {
			permit.HideKeys(&v, user)
			writeValue(w, &v)
		}
	}
}

// formatCorrected returns formatCall for a write with kv.Command.Correct.
func formatCorrected(row *kv.Command) render.Func {
	return func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		if r.Code == errs.OK && r.Stream != nil {
			if v, err := kv.Decode(r.Stream.Value); err == nil {
				writeValue(w, new(row.Correct(v)))
				return
			}
		}
		formatCall(w, r, a)
	}
}

func formatCall(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
	var encoded []byte
	switch {
	case r.Code == errs.ReplyTooLarge:
		w.Error("ERR the reply would be too large, so the command had no effect: ask for less at a time")
		return
	case r.Code != errs.OK:
		w.Error(render.CodeText(r.Code))
		return
	case a != nil && a.Stream != nil:
		encoded = a.Stream.Value
	case r.Stream != nil:
		encoded = r.Stream.Value
	}
	writeReply(w, encoded)
}

// writeReply converts an encoded kv.Value to the buffer's RESP version.
func writeReply(w *resp.Buffer, encoded []byte) {
	if len(encoded) > memory.LargeBytes {
		w.B = codec.Grow(w.B, len(encoded))
	}
	r, before := codec.Reader{Rest: encoded}, len(w.B)
	writeValueFrom(w, &r, 0)
	if r.Err() != nil {
		w.B = w.B[:before]
		w.Error(render.ErrUnknownOutcome)
	}
}

func writeValueFrom(w *resp.Buffer, r *codec.Reader, depth int) {
	v, items := kv.ReadHead(r)
	if items > 0 && depth == kv.MaxDepth {
		r.Fail()
	}
	writeHead(w, &v, items)
	for i := 0; i < items && !r.Failed; i++ {
		if v.Type == kv.TypePairs && w.V3 && i%2 == 0 {
			w.Array(2)
		}
		writeValueFrom(w, r, depth+1)
	}
}

// writeValue is writeReply for a value that is not encoded.
func writeValue(w *resp.Buffer, v *kv.Value) {
	if v.Type == kv.TypeChunks {
		writeChunks(w, v)
		return
	}
	writeHead(w, v, len(v.Items))
	for i := range v.Items {
		if v.Type == kv.TypePairs && w.V3 && i%2 == 0 {
			w.Array(2)
		}
		if item := &v.Items[i]; item.Type == kv.TypeBulk { // nearly all are, and two calls cost as much as the copy
			w.Bulk(item.Bytes)
		} else {
			writeValue(w, item)
		}
	}
}

func writeChunks(w *resp.Buffer, v *kv.Value) {
	const framingBytes = 16
	w.B = render.Grow(w.B, int(v.Int)+framingBytes)
	w.B = append(strconv.AppendInt(append(w.B, '$'), v.Int, 10), "\r\n"...)
	for i := range v.Items {
		w.B = append(w.B, v.Items[i].Bytes...)
	}
	w.B = append(w.B, "\r\n"...)
}

// writeHead writes a value without its items.
func writeHead(w *resp.Buffer, v *kv.Value, items int) {
	switch v.Type {
	case kv.TypeNull:
		w.Null()
	case kv.TypeNullArray:
		w.NullArray()
	case kv.TypeInt:
		w.Int(v.Int)
	case kv.TypeBool:
		w.Bool(v.Int != 0)
	case kv.TypeStatus:
		w.Simple(argv.View(v.Bytes))
	case kv.TypeError:
		w.Error(string(v.Bytes))
	case kv.TypeBulk:
		w.Bulk(v.Bytes)
	case kv.TypeDouble:
		w.DoubleText(v.Bytes)
	case kv.TypeBigNumber:
		writeBigNumber(w, v.Bytes)
	case kv.TypeVerbatim:
		writeVerbatim(w, v.Bytes)
	case kv.TypeArray:
		w.Array(items)
	case kv.TypeMap:
		w.Map(items / 2)
	case kv.TypeSet:
		w.Set(items)
	case kv.TypePairs:
		if w.V3 {
			w.Array(items / 2)
		} else {
			w.Array(items)
		}
	}
}

func writeBigNumber(w *resp.Buffer, digits []byte) {
	if !w.V3 {
		w.Bulk(digits)
		return
	}
	w.B = append(codec.Append(append(w.B, '('), digits), "\r\n"...)
}

func writeVerbatim(w *resp.Buffer, formatAndText []byte) {
	if !w.V3 {
		w.Bulk(formatAndText[kv.VerbatimHeadBytes:])
		return
	}
	at := len(w.B)
	w.Bulk(formatAndText)
	w.B[at] = '=' // the encodings differ only in their first byte
}
