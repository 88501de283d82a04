package streamcmd

import (
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// isRefPolicy reads KEEPREF, DELREF or ACKED into refs. It reports false for any other word.
func isRefPolicy(b []byte, refs *proto.RefPolicy) bool {
	switch {
	case command.Is(b, "keepref"):
		*refs = proto.KeepRef
	case command.Is(b, "delref"):
		*refs = proto.DelRef
	case command.Is(b, "acked"):
		*refs = proto.Acked
	default:
		return false
	}
	return true
}

// countedIDs parses "IDS n id …" at the start of a. notPositive and tooFew are the error texts for an invalid n.
func countedIDs(a [][]byte, notPositive, tooFew string) ([][]byte, string) {
	n, ok := resp.ParseInt(a[1])
	switch {
	case !ok || n < 1:
		return nil, notPositive
	case n > int64(len(a)-2):
		return nil, tooFew
	}
	return a[2 : 2+n], ""
}

// parseRemoval parses the options of XDELEX and XACKDEL, in any order. text is the error, if any.
func parseRemoval(a [][]byte) (refs proto.RefPolicy, ids [][]byte, text string) {
	refsGiven := false
	for i := 0; i < len(a); i++ {
		switch {
		case i+1 < len(a) && command.Is(a[i], "ids"):
			ids, text = countedIDs(a[i:], "ERR Number of IDs must be a positive integer", "ERR The `numids` parameter must match the number of arguments")
			if text != "" {
				return refs, nil, text
			}
			i += 1 + len(ids)
		case !refsGiven && isRefPolicy(a[i], &refs):
			refsGiven = true
		default:
			return refs, nil, argv.ErrSyntax
		}
	}
	if ids == nil {
		text = argv.ErrSyntax
	}
	return refs, ids, text
}

// badRemoval returns an operation that reports an argument error of XDELEX or XACKDEL. WRONGTYPE takes precedence, and an invalid ID is an
// error only if the key and group exist.
func badRemoval(key, group, text string, ids int) operation.Op {
	if text != errInvalidID {
		return unlessMissing(key, "", text, func(w *resp.Buffer, _ bool) { w.Error(text) })
	}
	return unlessMissing(key, group, text, func(w *resp.Buffer, _ bool) { writeNotFound(w, ids) })
}

func writeNotFound(w *resp.Buffer, ids int) {
	w.Array(ids)
	for range ids {
		w.Int(int64(proto.StatusNotFound))
	}
}

// formatStatuses writes the reply to XDELEX or XACKDEL. If the key or group is missing, every ID is reported as not found.
func formatStatuses(n int) render.Func {
	return func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		switch {
		case r.Code == errs.TopicNotFound, r.Code == errs.GroupNotFound, r.Code == errs.OK && r.Stream == nil:
			writeNotFound(w, n)
		case !render.Failed(w, r):
			w.Array(len(r.Stream.Statuses))
			for _, s := range r.Stream.Statuses {
				w.Int(int64(s))
			}
		}
	}
}

func buildXDelEx(_ *Parser, a [][]byte) (operation.Op, error) {
	refs, words, text := parseRemoval(a[2:])
	if text != "" {
		return badRemoval(string(a[1]), "", text, 0), nil
	}
	ids, ok := parseIDs(words)
	if !ok {
		return badRemoval(string(a[1]), "", errInvalidID, len(words)), nil
	}
	return operation.Op{Command: &proto.StreamDelete{Key: string(a[1]), IDs: ids, Each: true, Refs: refs}, Format: formatStatuses(len(ids)), Size: len(a[1]) + 20*len(ids)}, nil
}

func buildXAckDel(_ *Parser, a [][]byte) (operation.Op, error) {
	refs, words, text := parseRemoval(a[3:])
	if text != "" {
		return badRemoval(string(a[1]), string(a[2]), text, 0), nil
	}
	ids, ok := parseIDs(words)
	if !ok {
		return badRemoval(string(a[1]), string(a[2]), errInvalidID, len(words)), nil
	}
	return operation.Op{Command: &proto.StreamAck{Key: string(a[1]), Group: string(a[2]), IDs: ids, Delete: true, Refs: refs}, Format: formatStatuses(len(ids)),
		Size: len(a[1]) + len(a[2]) + 20*len(ids)}, nil
}
