package scripting

import (
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// init lets scripts call the stream commands and Tercet's extensions of them.
func init() {
	for name, cmd := range streamcmd.Commands {
		if name != "tercet|cancel" {
			scriptCommands[command.Lookup(name).ID] = func(r *Runner, spec *command.Spec, args [][]byte) (kv.Value, error) {
				return r.streamCommand(cmd, spec, args)
			}
		}
	}
}

// streamCommand runs a stream command for a script. It never blocks.
func (r *Runner) streamCommand(cmd streamcmd.Command, spec *command.Spec, args [][]byte) (kv.Value, error) {
	r.w.B = r.w.B[:0]
	defer func() { r.result, r.answer = proto.Result{}, proto.Answer{} }()
	if cmd.Help != nil {
		render.Help(&r.w, args[0], cmd.Help())
	} else if op, err := cmd.Parse(&r.streams, argv.Qualify(r.db, args, r.keyUses)); err != nil {
		r.w.Error(err.Error())
	} else {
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
		if _, adds := op.Command.(*proto.StreamAdd); adds && op.Runs && r.result.Code == errs.OK && r.vm.DiscardsReply() {
			return kv.Null, nil // job frameworks add several events per job, and ignore their IDs
		}
		render.Outcome(&r.w, func(w *resp.Buffer, res *proto.Result, _ *proto.Answer) { op.Format(w, res, &r.answer) }, &r.result, nil)
	}
	reply, _ := parseReply(r.w.B)
	if cmd.Audit != operation.Audited || reply.Type == kv.TypeError {
		return reply, nil
	}
	words := append([][]byte{[]byte(spec.Name)}, args[2:]...) // skip args[1], the subcommand, which spec.Name includes
	return reply, r.note(NoteAudit, words[:min(len(words), 1+operation.AuditArguments)]...)
}

// apply runs a stream command into r.result.
func (r *Runner) apply(cmd proto.Command) (err error) {
	if r.result, err = r.spec.Apply(cmd); err != nil || !streamcmd.DeliveryCut(cmd, &r.result) {
		return err
	}
	room := limits.TransactionBytesMax - render.ContentBytes(r.result.Stream)
	streamcmd.FinishDelivery(cmd, &r.result, time.Now(), func(rest proto.Command) (page proto.Result) {
		if room <= 0 {
			return proto.Result{Code: errs.ReplyTooLarge}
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
