package oldkeys

import (
	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func buildSet(a [][]byte) (operation.Op, error) {
	if len(a[2]) > limits.ValueBytesMax {
		return fail(clusterstate.LevelError("set", kv.FirstLevel))
	}
	cmd := &proto.StringSet{Key: string(a[1]), Value: a[2]}
	var expire []byte
	var absolute, seconds bool
	for i := 3; i < len(a); i++ {
		more := i+1 < len(a)
		opt := command.Lower(a[i])
		switch {
		case opt == "nx" && cmd.When != proto.IfPresent:
			cmd.When = proto.IfAbsent
		case opt == "xx" && cmd.When != proto.IfAbsent:
			cmd.When = proto.IfPresent
		case opt == "ifeq":
			return fail(clusterstate.LevelError("set ifeq", kv.FirstLevel))
		case opt == "get":
			cmd.Get = true
		case opt == "keepttl" && expire == nil:
			cmd.KeepTTL = true
		case (opt == "ex" || opt == "px" || opt == "exat" || opt == "pxat") && more && expire == nil && !cmd.KeepTTL:
			i++
			expire, absolute, seconds = a[i], len(opt) == 4, opt[0] == 'e'
		default:
			return fail(argv.ErrSyntax)
		}
	}
	if expire != nil {
		n, ok := resp.ParseInt(expire)
		if !ok {
			return fail(argv.ErrNotInteger)
		}
		if cmd.By, ok = deadline(n, absolute, seconds); !ok || n <= 0 {
			return fail(errExpire("set"))
		}
	}
	format := formatSet
	if cmd.Get {
		format = formatOldValue
	}
	return operation.Op{Command: cmd, Size: len(a[1]) + len(a[2]), Format: format}, nil
}

func formatSet(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
	switch {
	case render.Failed(w, r):
	case r.Count == 0:
		w.Null()
	default:
		w.OK()
	}
}

func formatOldValue(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
	if !render.Failed(w, r) {
		writeValue(w, r.Stream)
	}
}

func writeValue(w *resp.Buffer, s *proto.StreamResult) {
	if s == nil || s.Value == nil {
		w.Null()
		return
	}
	w.Bulk(s.Value)
}

func buildGet(a [][]byte) (operation.Op, error) {
	return operation.Op{Query: &proto.Query{Kind: proto.QueryString, Topic: string(a[1])}, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		switch {
		case r.Code == errs.TopicNotFound:
			w.Null()
		case render.Failed(w, r):
		case a.Stream == nil || a.Stream.Value == nil:
			w.Null()
		default:
			w.Bulk(a.Stream.Value)
		}
	}}, nil
}

func buildGetDel(a [][]byte) (operation.Op, error) {
	return operation.Op{Command: &proto.StringGetDel{Key: string(a[1])}, Size: len(a[1]), Format: formatOldValue}, nil
}
