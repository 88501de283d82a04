package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
)

// callHandler returns the handler for a data command that package internal/kv implements. The handler passes the raw arguments to the
// engine, which executes the command and returns the reply.
func callHandler(cmd *kv.Command) handler {
	h := handler{call: cmd, build: func(c *conn, a [][]byte) (operation.Op, bool) {
		if cmd.Name == "move" && c.s.databases() == 1 {
			return c.fail("ERR MOVE is not allowed in cluster mode or with --upstream")
		}
		return c.callOperation(cmd, a), true
	}}
	if cmd.Overwrites {
		h.audit = operation.AuditedOnStreams
	}
	return h
}

func (c *conn) callOperation(cmd *kv.Command, a [][]byte) operation.Op {
	op := operation.Op{Call: cmd, Format: formatCall, Block: operation.NoBlock}
	for _, arg := range a {
		op.Size += len(arg) + 4
	}
	args := slices.Clone(a)
	args[0] = []byte(cmd.Name)
	if cmd.Writes() {
		op.Command = &engine.Call{DB: c.db, Args: args}
	} else {
		op.Query = c.readRun.hold(engine.Query{Kind: engine.QueryCall, DB: c.db, Stream: &engine.StreamQuery{Keys: argv.Strings(args)}})
	}
	return op
}

// rowOperation builds an operation that runs the internal/kv implementation of the named command, for commands such as SET that this
// package also implements. a[key] is the command's only key; its database prefix is removed.
func (c *conn) rowOperation(name string, a [][]byte, key int) operation.Op {
	a = slices.Clone(a)
	_, a[key] = kv.Split(a[key])
	return c.callOperation(kv.Lookup([]byte(name)), a)
}

// rowOr returns the operation builder for a subcommand with a key, such as OBJECT ENCODING. From feature level 3 on, the builder uses the
// internal/kv command called name; below that level it calls build.
func rowOr(name string, build func(*conn, [][]byte) (operation.Op, bool)) func(*conn, [][]byte) (operation.Op, bool) {
	return func(c *conn, a [][]byte) (operation.Op, bool) {
		switch ok, err := c.s.cluster.HasLevel(kv.FirstLevel); {
		case err != nil:
			return c.fail(render.ErrorText(err))
		case ok:
			return c.rowOperation(name, a, 2), true
		}
		return build(c, a)
	}
}

func formatCall(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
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
	if writeValueFrom(w, &r, 0); r.Err() != nil {
		w.B = w.B[:before]
		w.Error(render.ErrUnknownOutcome)
	}
}

func writeValueFrom(w *resp.Buffer, r *codec.Reader, depth int) {
	v, items := kv.ReadHead(r)
	if items > 0 && depth == kv.MaxDepth {
		r.Fail()
	}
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
	for i := 0; i < items && !r.Failed; i++ {
		if v.Type == kv.TypePairs && w.V3 && i%2 == 0 {
			w.Array(2)
		}
		writeValueFrom(w, r, depth+1)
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
