package compat

import (
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// mapReply describes a RESP map as alternating names and values, so that its length need not be counted by hand. A value is a string,
// an int, an int64, a uint64, a float64, an engine.StreamID, a []string (an array), a mapReply, or a func() that writes the value itself.
type mapReply []any

// writeMap writes a RESP map from alternating names and values, which have the types that mapReply lists.
func writeMap(w *resp.Buffer, pairs ...any) {
	w.Map(len(pairs) / 2)
	for _, v := range pairs {
		switch v := v.(type) {
		case string:
			w.String(v)
		case int:
			w.Int(int64(v))
		case int64:
			w.Int(v)
		case uint64:
			w.Int(int64(v))
		case float64:
			w.Double(v)
		case engine.StreamID:
			writeID(w, v)
		case []string:
			writeStrings(w, v)
		case mapReply:
			writeMap(w, v...)
		case func():
			v()
		default:
			w.Error("ERR internal error")
		}
	}
}

func writeStrings(w *resp.Buffer, list []string) {
	w.Array(len(list))
	for _, s := range list {
		w.String(s)
	}
}

func writeStringSet(w *resp.Buffer, list []string) {
	w.Set(len(list))
	for _, s := range list {
		w.String(s)
	}
}

// failed writes the error reply if a command or query failed, and reports whether it did.
func failed(w *resp.Buffer, r *engine.Result) bool {
	if r.Code != errs.OK {
		w.Error(codeText(r.Code))
	}
	return r.Code != errs.OK
}
