package streamcmd

import (
	"slices"

	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// unlessMissing returns the operation for a stream command with an invalid argument. The operation looks up the key, and the group unless
// that is "". If they exist it replies with the error text; otherwise it calls missing to write the reply.
func unlessMissing(key, group, text string, missing func(w *resp.Buffer, hasKey bool)) operation.Op {
	if group == "" {
		return streamExists(key, func(w *resp.Buffer, exists bool) {
			if exists {
				w.Error(text)
			} else {
				missing(w, false)
			}
		})
	}
	return operation.Read(query.StreamGroups{Key: key}, func(w *resp.Buffer, r *proto.Result, groups []proto.StreamGroupInfo) {
		switch {
		case r.Code == errs.TopicNotFound:
			missing(w, false)
		case render.Failed(w, r):
		case hasGroup(groups, group):
			w.Error(text)
		default:
			missing(w, true)
		}
	})
}

// streamExists returns an operation that looks up a key and calls reply with the result. A key of another type gets WRONGTYPE instead.
func streamExists(key string, reply func(w *resp.Buffer, exists bool)) operation.Op {
	return operation.KeysQuery([]string{key}, func(w *resp.Buffer, keys []proto.KeyInfo) {
		if slices.ContainsFunc(keys, isOtherType) {
			w.Error(render.ErrWrongType)
		} else {
			reply(w, len(keys) > 0 && keys[0].Type == proto.KeyStream)
		}
	})
}

// isOtherType reports whether a key exists and is not a stream.
func isOtherType(k proto.KeyInfo) bool {
	return k.Type != proto.KeyNone && k.Type != proto.KeyStream
}

func hasGroup(groups []proto.StreamGroupInfo, name string) bool {
	return slices.ContainsFunc(groups, func(g proto.StreamGroupInfo) bool { return g.Name == name })
}

func missingIsZero(w *resp.Buffer, _ bool) { w.Int(0) }

// noGroup writes the error, if r has one, and reports whether it did. A missing key or group gives NOGROUP.
func noGroup(w *resp.Buffer, r *proto.Result, key, group string) bool {
	if r.Code == errs.TopicNotFound || r.Code == errs.GroupNotFound {
		w.Error(errNoGroup(key, group))
		return true
	}
	return render.Failed(w, r)
}
