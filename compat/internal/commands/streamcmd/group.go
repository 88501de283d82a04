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

// buildXGroupPosition returns the builder for XGROUP CREATE or XGROUP SETID.
func buildXGroupPosition(op proto.GroupOp) func(*Parser, [][]byte) (operation.Op, error) {
	return func(_ *Parser, a [][]byte) (operation.Op, error) {
		key, group := string(a[2]), string(a[3])
		cmd := &proto.StreamGroup{Op: op, Key: key, Group: group, EntriesRead: -1}
		for i := 5; i < len(a); i++ {
			switch {
			case op == proto.GroupCreate && command.Is(a[i], "mkstream"):
				cmd.Create = true
			case i+1 < len(a) && command.Is(a[i], "entriesread"):
				i++
				n, ok := resp.ParseInt(a[i])
				if !ok {
					return fail(argv.ErrNotInteger)
				}
				if n < -1 {
					return fail("ERR value for ENTRIESREAD must be positive or -1")
				}
				cmd.EntriesRead = n
			default:
				return fail(render.SubcommandSyntax(a))
			}
		}
		missing := func(w *resp.Buffer, hasKey bool) {
			if !hasKey {
				w.Error(errGroupNeedsKey)
			} else {
				w.Error(errNoGroupOfKey(key, group))
			}
		}
		bad := ""
		var ok bool
		switch {
		case op == proto.GroupCreate && len(a) > 8, op == proto.GroupSetID && len(a) != 5 && len(a) != 7:
			bad = render.SubcommandSyntax(a)
		case len(a[4]) == 1 && a[4][0] == '$':
			cmd.Last = true
		default:
			if cmd.ID, ok = parseID(a[4], 0, op == proto.GroupSetID); !ok {
				bad = errInvalidID
			}
		}
		if bad != "" {
			of := group
			if op == proto.GroupCreate {
				of = ""
				if cmd.Create {
					missing = func(w *resp.Buffer, _ bool) { w.Error(bad) }
				}
			}
			return unlessMissing(key, of, bad, missing), nil
		}
		return operation.Op{Command: cmd, Size: len(key) + len(group) + 40, Format: formatGroup(key, group, render.OK)}, nil
	}
}

// formatGroup wraps format with XGROUP's errors for a missing key or group.
func formatGroup(key, group string, format render.Func) render.Func {
	return func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		switch r.Code {
		case errs.TopicNotFound:
			w.Error(errGroupNeedsKey)
		case errs.GroupNotFound:
			w.Error(errNoGroupOfKey(key, group))
		default:
			format(w, r, a)
		}
	}
}

func buildXGroup(op proto.GroupOp) func(*Parser, [][]byte) (operation.Op, error) {
	return func(_ *Parser, a [][]byte) (operation.Op, error) {
		cmd := &proto.StreamGroup{Op: op, Key: string(a[2]), Group: string(a[3]), EntriesRead: -1}
		size := len(cmd.Key) + len(cmd.Group) + 40
		if len(a) > 4 {
			cmd.Consumer = string(a[4])
			size += len(cmd.Consumer)
		}
		format := formatGroup(cmd.Key, cmd.Group, render.Count)
		if op == proto.GroupDestroy {
			format = func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
				if r.Code == errs.GroupNotFound {
					w.Int(0)
					return
				}
				formatGroup(cmd.Key, cmd.Group, render.Count)(w, r, a)
			}
		}
		return operation.Op{Command: cmd, Size: size, Format: format}, nil
	}
}
