package compat

import (
	"strings"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// The stream commands: arguments in, engine commands and queries out, and the replies worded. The order in which Valkey
// checks things is kept, since clients see which error comes first: where it looks at the key before it looks at an
// argument, a bad argument becomes a question about the key (see unlessMissing).

// detach copies a command whose builder reuses it. Its parts are those of the arguments.
func detach(cmd engine.Command) engine.Command {
	if add, ok := cmd.(*engine.StreamAdd); ok {
		copied := *add
		return &copied
	}
	return cmd
}

// wordCount words commands that answer a number.
func wordCount(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
	if r.Code != errs.OK {
		w.Error(refusalText(r.Code))
		return
	}
	w.Int(r.Count)
}

// wordOK words commands that answer OK.
func wordOK(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
	if r.Code != errs.OK {
		w.Error(refusalText(r.Code))
		return
	}
	w.OK()
}

// zeroUnlessThere words a number for commands to which an absent key or group is none.
func zeroUnlessThere(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
	if r.Code == errs.TopicNotFound || r.Code == errs.GroupNotFound {
		w.Int(0)
		return
	}
	wordCount(w, r, a)
}

// unlessMissing makes an operation that answers with an error about arguments, unless the key, or the group of the key when
// one is named, is missing: then missing words the answer.
func unlessMissing(key, group, text string, missing func(w *resp.Buffer, hasKey bool)) operation {
	if group == "" {
		return operation{
			query: &engine.Query{Kind: engine.QueryKeys, Stream: &engine.StreamQuery{Keys: []string{key}}},
			block: noBlock,
			word: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
				switch {
				case r.Code != errs.OK:
					w.Error(refusalText(r.Code))
				case len(a.Stream.Keys) == 0 || a.Stream.Keys[0].Type == engine.KeyNone:
					missing(w, false)
				case a.Stream.Keys[0].Type != engine.KeyStream:
					w.Error(errWrongType)
				default:
					w.Error(text)
				}
			},
		}
	}
	return operation{
		query: &engine.Query{Kind: engine.QueryStreamGroups, Topic: key, Stream: &engine.StreamQuery{}},
		block: noBlock,
		word: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			switch r.Code {
			case errs.OK:
				for i := range a.Stream.Info.Groups {
					if a.Stream.Info.Groups[i].Name == group {
						w.Error(text)
						return
					}
				}
				missing(w, true)
			case errs.TopicNotFound:
				missing(w, false)
			default:
				w.Error(refusalText(r.Code))
			}
		},
	}
}

func missingIsZero(w *resp.Buffer, _ bool) { w.Int(0) }

// noGroup words the absence of a key or group for XPENDING, XCLAIM and XAUTOCLAIM.
func noGroup(w *resp.Buffer, r *engine.Result, key, group string) bool {
	switch r.Code {
	case errs.OK:
		return false
	case errs.TopicNotFound, errs.GroupNotFound:
		w.Error(errNoGroup(key, group))
	default:
		w.Error(refusalText(r.Code))
	}
	return true
}

// subcommandSyntax is the error of a subcommand with options it does not have.
func subcommandSyntax(a [][]byte) string {
	return "ERR unknown subcommand or wrong number of arguments for '" + clip(a[1], 128) + "'. Try " + strings.ToUpper(string(a[0])) + " HELP."
}
