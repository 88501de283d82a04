package render

import (
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
)

// Pairs describes a RESP map as alternating names and values, so that its length need not be counted by hand. A value is a string,
// an int, an int64, a uint64, a float64, a proto.StreamID, a []string (an array), a Pairs, or a func() that writes the value itself.
type Pairs []any

// Map writes a RESP map from alternating names and values, which have the types that Pairs lists.
func Map(w *resp.Buffer, pairs ...any) {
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
		case proto.StreamID:
			ID(w, v)
		case []string:
			Strings(w, v)
		case Pairs:
			Map(w, v...)
		case func():
			v()
		default:
			w.Error("ERR internal error")
		}
	}
}

// Strings writes an array of bulk strings.
func Strings(w *resp.Buffer, list []string) {
	w.Array(len(list))
	for _, s := range list {
		w.String(s)
	}
}

// StringSet writes a set of bulk strings.
func StringSet(w *resp.Buffer, list []string) {
	w.Set(len(list))
	for _, s := range list {
		w.String(s)
	}
}

// AppendID appends a stream ID as text.
func AppendID(b []byte, id proto.StreamID) []byte {
	b = strconv.AppendUint(b, id.Ms, 10)
	b = append(b, '-')
	return strconv.AppendUint(b, id.Seq, 10)
}

// ID writes a stream ID.
func ID(w *resp.Buffer, id proto.StreamID) {
	var d [41]byte
	w.Bulk(AppendID(d[:0], id))
}

// Help writes the reply to the subcommand HELP of a command.
func Help(w *resp.Buffer, name []byte, lines []string) {
	w.Array(len(lines) + 3)
	w.Simple(strings.ToUpper(string(name)) + " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")
	for _, line := range lines {
		w.Simple(line)
	}
	w.Simple("HELP")
	w.Simple("    Print this help.")
}
