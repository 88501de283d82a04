package compat

import (
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/engine/proto"
)

// formatAnswer writes the reply to a query into c.w.
func (c *conn) formatAnswer(a *proto.Answer, err error, op *operation.Op) {
	if c.marksStale() && c.readsStale() {
		// A RESP3 attribute before the reply: stale = true.
		c.w.Raw([]byte("|1\r\n+stale\r\n#t\r\n"))
	}
	if err != nil {
		render.Outcome(&c.w, op.Format, nil, err)
		return
	}
	op.Format(&c.w, &succeeded, a)
}

// succeeded is the result that goes with an answer. Nobody changes it.
var succeeded proto.Result

// formatResult writes the reply to a synchronously proposed command into c.w. It first loads the bodies of any entries that are stored in
// parts.
func (c *conn) formatResult(format render.Func, r *proto.Result, err error) {
	if err == nil && r.Stream != nil {
		if entries := r.Stream.InParts(); len(entries) > 0 {
			if err = c.replies.LoadParts(entries); err != nil {
				err = replies.ErrLoadTimeout
			}
		}
	}
	if c.replies.Command().Adds && render.IsUnknown(r, err) {
		c.w.Error(render.ErrUnknownAdd)
		return
	}
	render.Outcome(&c.w, format, r, err)
}

// marksStale reports whether the replies to stale reads have an attribute.
func (c *conn) marksStale() bool { return c.capaStale && c.w.V3 }
