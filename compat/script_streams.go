package compat

import (
	"strings"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// init lets scripts call the stream commands and Tercet's extensions of them.
func init() {
	for _, spec := range command.Specs() {
		for _, s := range append([]*command.Spec{spec}, spec.Subcommands...) {
			switch {
			case !ofStreams(s) || len(s.Subcommands) > 0 || s.Name == "tercet|cancel":
			case strings.HasSuffix(s.Name, "|help"):
				scriptCommands[s.ID] = (*scriptRunner).localCommand
			default:
				scriptCommands[s.ID] = (*scriptRunner).streamCommand
			}
		}
	}
}

func ofStreams(spec *command.Spec) bool { return spec.Group == "stream" || spec.Group == "tercet" }

// needsGroupGuard reports whether scripts can call a command only from feature level 4 on.
func needsGroupGuard(spec *command.Spec) bool {
	switch spec.Name {
	case "xadd", "xtrim", "xdel", "xdelex", "xlen", "xrange", "xrevrange", "xread":
		return false
	}
	return ofStreams(spec)
}

// streamCommand runs a stream command for a script, using the ordinary handler to parse it and format its reply. It never blocks.
func (r *scriptRunner) streamCommand(spec *command.Spec, args [][]byte) (kv.Value, error) {
	c := &r.c
	c.w.B, c.speculation = c.w.B[:0], r.spec
	defer func() { r.result, r.answer, c.speculation = engine.Result{}, engine.Answer{}, nil }()
	if op, ok := c.build(spec, args); ok {
		var err error
		if op.Command != nil {
			err = r.apply(op.Command)
		} else {
			r.answer, err = r.spec.Query(op.Query)
		}
		if err != nil && (r.spec.Ended() || !formatsOwnError(err)) {
			return r.refusal(err)
		} else if err != nil {
			r.result.Code = errs.CodeOf(err)
		}
		render.Outcome(&c.w, func(w *resp.Buffer, res *engine.Result, _ *engine.Answer) { op.Format(w, res, &r.answer) }, &r.result, nil)
	}
	reply, _ := parseReply(c.w.B)
	if handlers[spec.ID].audit != operation.Audited || reply.Type == kv.TypeError {
		return reply, nil
	}
	words := append([][]byte{[]byte(spec.Name)}, args[2:]...) // skip args[1], the subcommand, which spec.Name includes
	return reply, r.note(noteAudit, words[:min(len(words), 1+operation.AuditArguments)]...)
}

// apply runs a stream command into r.result.
func (r *scriptRunner) apply(cmd engine.Command) (err error) {
	if r.result, err = r.spec.Apply(cmd); err != nil || !streamcmd.DeliveryCut(cmd, &r.result) {
		return err
	}
	room := limits.TransactionBytesMax - render.ContentBytes(r.result.Stream)
	streamcmd.FinishDelivery(cmd, &r.result, func(rest engine.Command) (page engine.Result) {
		if room <= 0 {
			return engine.Result{Code: errs.ReplyTooLarge}
		}
		if page, err = r.spec.Apply(rest); err != nil {
			page.Code = errs.CodeOf(err)
		}
		room -= render.ContentBytes(page.Stream)
		return page
	})
	return err
}

// formatsOwnError reports whether err means a missing stream or group. Each stream command writes its own reply for those.
func formatsOwnError(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.TopicNotFound || code == errs.GroupNotFound
}
