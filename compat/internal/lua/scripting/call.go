package scripting

import (
	"bytes"
	"errors"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// This file runs the commands that a script calls, and the other commands of a transaction that has a script.

// scriptCommand runs a Valkey command that a script calls, against the script's uncommitted state. A returned Go error aborts the script;
// an ordinary command failure is returned as an error reply in the value.
type scriptCommand func(r *Runner, spec *command.Spec, args [][]byte) (kv.Value, error)

// scriptCommands is indexed by command.ID, and nil for a command that scripts cannot call.
var scriptCommands = make([]scriptCommand, command.Count())

func init() {
	for i := range kv.Commands() {
		cmd := &kv.Commands()[i]
		if cmd.Flushes {
			continue
		}
		spec := command.Lookup(cmd.Name)
		for _, s := range append([]*command.Spec{spec}, spec.Subcommands...) {
			if !strings.HasSuffix(s.Name, "|help") {
				scriptCommands[s.ID] = dataCommand(cmd)
			}
		}
	}
	for names, run := range map[string]scriptCommand{
		"ping echo":        (*Runner).echo,
		"publish spublish": (*Runner).publish,
		"select":           (*Runner).selectDB,
		"time":             (*Runner).time,
	} {
		for name := range strings.FieldsSeq(names) {
			scriptCommands[command.Lookup(name).ID] = run
		}
	}
}

// CanCall reports whether scripts can call a command.
func CanCall(spec *command.Spec) bool { return scriptCommands[spec.ID] != nil }

// findInScript returns the command that a script names, or the error.
func findInScript(args [][]byte) (*command.Spec, string) {
	switch spec, badSub := command.Find(args); {
	case badSub:
		return nil, render.UnknownSubcommand(spec.Name, args[1])
	case spec == nil:
		return nil, "ERR Unknown command called from script"
	case !spec.Arguments(len(args)):
		return nil, "ERR Wrong number of args calling command from script"
	default:
		return spec, ""
	}
}

func (r *Runner) callFromScript(args [][]byte) (kv.Value, error) {
	before := r.spec.Work()
	reply, err := r.call(args, r.vm.RESP() == 3)
	r.vm.Spend((r.spec.Work() - before) / workPerInstruction)
	return reply, err
}

// workPerInstruction converts the cost of large commands to Lua instructions, so that an endless loop of them hits the limit too.
const workPerInstruction = 4

func (r *Runner) verdict(spec *command.Spec, args [][]byte) (acl.Verdict, string) {
	r.keyUses = spec.Keys(r.keyUses[:0], args)
	return r.Policy.Check(r.caller, spec, args, r.keyUses)
}

// allowed implements redis.acl_check_cmd.
func (r *Runner) allowed(args [][]byte) (bool, error) {
	spec, text := findInScript(args)
	if spec == nil {
		return false, errors.New(text)
	}
	verdict, _ := r.verdict(spec, args)
	return verdict == acl.Allowed, nil
}

func (r *Runner) call(args [][]byte, v3 bool) (kv.Value, error) {
	spec, text := findInScript(args)
	if spec == nil {
		r.noteUnsupported(args)
		return kv.Error(text), nil
	}
	run := scriptCommands[spec.ID]
	switch {
	case run == nil && strings.Contains(spec.Flags, "noscript"):
		return kv.Error("ERR This Valkey command is not allowed from script"), nil
	case run == nil:
		r.noteUnsupported(args)
		return kv.Error("ERR '" + spec.Name + "' is not allowed from scripts in Tercet: send it as a command of its own"), nil
	}
	if verdict, object := r.verdict(spec, args); verdict != acl.Allowed {
		text := strings.TrimPrefix(permit.Denial(verdict, r.caller.Name, spec.Name), "NOPERM ")
		return kv.Error("ERR ACL failure in script: " + text), r.note(NoteDenied, []byte(verdict.String()), []byte(object))
	}
	if r.readOnly && (spec.Is(command.Write) || spec.Is(command.PubSub)) {
		return kv.Error("ERR Write commands are not allowed from read-only scripts."), nil
	}
	if err := r.noteUndeclared(spec, args); err != nil {
		return kv.Null, err
	}
	r.w.V3 = v3
	removals := r.spec.StreamRemovals()
	reply, err := run(r, spec, args)
	if err == nil && r.spec.StreamRemovals() != removals {
		words := append([][]byte{[]byte(spec.Name)}, argv.Keys(spec, args)...)
		err = r.note(NoteAudit, words[:min(len(words), 1+operation.AuditArguments)]...)
	}
	return reply, err
}

// noteUnsupported lists a command that a script could not call, unless its arguments were at fault.
func (r *Runner) noteUnsupported(args [][]byte) {
	switch spec, badSub := command.Find(args); {
	case r.Refusals == nil:
	case spec == nil, badSub:
		r.Refusals.AddUnknown(args, advice.InScript)
	case !CanCall(spec):
		r.Refusals.Add(spec.Name + advice.InScript)
	}
}

// noteUndeclared records the keys that a script reads for a client with CLIENT TRACKING, and that the
// client's node does not track because the script has not declared them.
func (r *Runner) noteUndeclared(spec *command.Spec, args [][]byte) (err error) {
	if r.tracked == nil || !spec.Is(command.ReadOnly) {
		return nil
	}
	for _, key := range argv.Keys(spec, args) {
		if !r.tracked[string(key)] && err == nil {
			r.tracked[string(key)], err = true, r.note(NoteUntracked, []byte(spec.Name), key)
		}
	}
	return err
}

func (r *Runner) note(kind NoteKind, args ...[]byte) error {
	for _, arg := range args {
		r.noted += len(arg) + 4
	}
	if err := r.checkReply(r.noted); err != nil {
		return err
	}
	r.notes = append(r.notes, Note{kind, args})
	return nil
}

// refusal turns an error from a script's command into an error reply, unless the error must abort the script.
func (r *Runner) refusal(err error) (kv.Value, error) {
	if r.spec.Ended() {
		return kv.Null, abortError(err)
	}
	e := errs.From(err)
	return kv.Error(render.DetailText(e.Code, e.Text())), nil
}

func dataCommand(cmd *kv.Command) scriptCommand {
	name := []byte(cmd.Name)
	return func(r *Runner, _ *command.Spec, args [][]byte) (kv.Value, error) {
		if text := permit.RefuseKeys(cmd, args, r.databases); text != "" {
			return kv.Error(text), nil
		}
		args[0] = name
		reply, err := r.spec.Call(int(r.db), cmd, args)
		if err != nil {
			return r.refusal(err)
		}
		if cmd.Correct != nil {
			reply = cmd.Correct(reply)
		}
		if cmd.ListsKeys && !r.caller.AllKeys() {
			permit.HideKeys(&reply, r.caller)
		}
		return reply, nil
	}
}

// echo implements ECHO and PING.
func (r *Runner) echo(_ *command.Spec, args [][]byte) (kv.Value, error) {
	switch len(args) {
	case 1:
		return kv.Value{Type: kv.TypeStatus, Bytes: []byte("PONG")}, nil
	case 2:
		return kv.Bulk(codec.Clone(args[1])), nil
	}
	return kv.Error("ERR wrong number of arguments for 'ping' command"), nil
}

// parseReply parses the RESP reply that a command handler has written. The result aliases b.
func parseReply(b []byte) (v kv.Value, rest []byte) {
	line, rest, _ := bytes.Cut(b[1:], []byte("\r\n"))
	n, _ := resp.ParseInt(line)
	switch {
	case b[0] == '+':
		return kv.Value{Type: kv.TypeStatus, Bytes: line}, rest
	case b[0] == '-':
		return kv.Value{Type: kv.TypeError, Bytes: line}, rest
	case b[0] == ':':
		return kv.Int(n), rest
	case b[0] == '$' && n >= 0:
		return kv.Bulk(rest[:n]), rest[n+2:]
	case b[0] == '*' && n >= 0:
		v = kv.Array(make([]kv.Value, n))
	case b[0] == '%':
		v = kv.Map(make([]kv.Value, 2*n))
	case b[0] == '*':
		return kv.NullArray, rest
	}
	for i := range v.Items {
		v.Items[i], rest = parseReply(rest)
	}
	return v, rest
}

func (r *Runner) selectDB(_ *command.Spec, args [][]byte) (kv.Value, error) {
	switch n, ok := resp.ParseInt(args[1]); {
	case !ok:
		return kv.Error(argv.ErrNotInteger), nil
	case n < 0 || n >= r.databases:
		return kv.Error(argv.ErrDBRange), nil
	default:
		r.db = uint8(n)
		return kv.OK, nil
	}
}

func (r *Runner) time(*command.Spec, [][]byte) (kv.Value, error) {
	return kv.Array([]kv.Value{kv.Bulk([]byte(strconv.FormatInt(r.micros/1e6, 10))), kv.Bulk([]byte(strconv.FormatInt(r.micros%1e6, 10)))}), nil
}
