package compat

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
)

// callHandler returns the handler of a command of the table in internal/kv: the engine gets the arguments and returns the reply.
func callHandler(cmd *kv.Command) handler {
	name := []byte(cmd.Name)
	h := handler{call: cmd, build: func(_ *conn, a [][]byte) (operation, bool) {
		op := operation{call: cmd, word: wordCall, block: noBlock}
		for _, arg := range a {
			op.size += len(arg) + 4
		}
		args := slices.Clone(a)
		args[0] = name
		if cmd.Write != nil {
			op.command = &engine.Call{Args: args}
		} else {
			op.query = &engine.Query{Kind: engine.QueryCall, Stream: &engine.StreamQuery{Keys: strs(args)}}
		}
		return op, true
	}}
	if cmd.Overwrites {
		h.audit = auditedOnStreams
	}
	return h
}

// belowLevel returns the error for a command that the cluster's feature level does not have yet, or "".
func (c *conn) belowLevel(cmd *kv.Command) string {
	s, need := c.s, cmd.MinLevel()
	if s.level.Load() >= need {
		return ""
	}
	if s.backend.Status().Level < need {
		// This node may only be lagging, so ask the leader with the bare name. One that has the command objects to the arguments.
		// One that lacks it says unsupported or, if its release has no QueryCall, that the empty topic does not exist.
		_, err := c.ask(engine.Query{Kind: engine.QueryCall, Stream: &engine.StreamQuery{Keys: []string{cmd.Name}}})
		switch errs.CodeOf(err) {
		case errs.OK, errs.BadRequest:
		case errs.Unsupported, errs.TopicNotFound:
			return fmt.Sprintf("ERR '%s' needs feature level %d: upgrade all nodes, then run tercet cluster finalize", cmd.Name, need)
		default:
			return errorText(err)
		}
	}
	s.level.Store(need)
	return ""
}

func wordCall(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
	var encoded []byte
	switch {
	case r.Code != errs.OK:
		w.Error(refusalText(r.Code))
		return
	case a != nil && a.Stream != nil:
		encoded = a.Stream.Value
	case r.Stream != nil:
		encoded = r.Stream.Value
	}
	v, err := kv.Decode(encoded)
	if err != nil {
		w.Error(errUnknownOutcome)
		return
	}
	writeReply(w, &v)
}

func writeReply(w *resp.Buffer, v *kv.Value) {
	switch v.Type {
	case kv.TypeNull:
		w.Null()
	case kv.TypeInt:
		w.Int(v.Int)
	case kv.TypeStatus:
		w.Simple(view(v.Bytes))
	case kv.TypeError:
		w.Error(string(v.Bytes))
	case kv.TypeBulk:
		w.Bulk(v.Bytes)
	case kv.TypeArray:
		w.Array(len(v.Items))
		for i := range v.Items {
			writeReply(w, &v.Items[i])
		}
	}
}
