package compat

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/script"
	"tercet.dev/tercet/raft"
)

// scriptHost is a Backend that can run scripts. *raft.Node is one.
type scriptHost interface {
	OnScript(run func(s *engine.Speculation, request []byte) (reply []byte))
}

var _ scriptHost = (*raft.Node)(nil)

// RunScripts lets a node without a Server run the scripts of the other nodes' clients while it leads. New does the same.
// reserveOutboxes is Options.ReserveOutboxes.
func RunScripts(node *raft.Node, log hclog.Logger, reserveOutboxes bool) {
	node.OnBroadcast(newScriptRunner(&Server{backend: node, log: log, opts: Options{ReserveOutboxes: reserveOutboxes}}).received)
}

// scriptRunner runs scripts on the leader. Only cache, received and kill are safe for concurrent use.
type scriptRunner struct {
	cache scriptCache
	vm    *script.VM
	// started is when the running script began, or nil.
	started atomic.Pointer[time.Time]
	// users caches the ACL users parsed from the rules that recent callers sent.
	users map[string]*acl.User
	// c stands in for the caller's connection where a command's handler needs one. It has no socket.
	c conn
	// request is reused for each script, and result and answer for each stream command.
	request script.Request
	result  engine.Result
	answer  engine.Answer
	// micros is what TIME returns to the running script. It rises with each script.
	micros int64

	// spec holds the uncommitted writes of the running script or transaction.
	spec      *engine.Speculation
	databases int64
	readOnly  bool
	notes     []scriptNote
	// noted is the total size of the side effects recorded in notes.
	noted int
}

func newScriptRunner(s *Server) *scriptRunner {
	r := &scriptRunner{vm: script.NewVM(), users: map[string]*acl.User{}, c: conn{s: s}}
	r.request = script.Request{Immutable: true, Call: r.callImmutably, Allowed: r.allowed, Log: func(level int, message string) {
		s.log.Log([...]hclog.Level{hclog.Trace, hclog.Debug, hclog.Info, hclog.Warn}[level], "script", "message", clip([]byte(message), 1024))
	}}
	if host, ok := s.backend.(scriptHost); ok {
		host.OnScript(r.run)
	}
	return r
}

// callImmutably runs a script's command and returns a reply whose long strings are never overwritten, so the VM need not copy them.
func (r *scriptRunner) callImmutably(args [][]byte) (kv.Value, error) {
	reply, err := r.callFromScript(args)
	if cap(r.c.w.B) >= script.SharedBytesMin { // the reply may alias this buffer, so do not reuse it
		r.c.w.B = nil
	}
	return reply, err
}

// killAfter is how long a script must have run for SCRIPT KILL to end it. Without it, the command would hit arbitrary scripts
// of a busy cluster.
const killAfter = 20 * time.Millisecond

// kill ends the running script, and reports whether there was one.
func (r *scriptRunner) kill() bool {
	started := r.started.Load()
	if started == nil || time.Since(*started) < killAfter {
		return false
	}
	r.vm.Kill()
	return true
}

// errScriptTooLarge reports a script that writes too much for feature level 3, where its writes must fit in one command.
var errScriptTooLarge = fmt.Errorf("ERR script exceeded its limit of %d KiB of writes, key names and reply: upgrade all nodes, then run tercet cluster finalize",
	limits.ScriptEffectsBytesMax>>10)

var errReplyTooLarge = fmt.Errorf("ERR script exceeded its limit of %d MiB of reply and published messages", limits.TransactionBytesMax>>20)

// checkReply returns the error for a response of that size, or nil.
func (r *scriptRunner) checkReply(size int) error {
	switch room := r.spec.ReplyRoom(); {
	case size <= room:
		return nil
	case room < limits.TransactionBytesMax:
		return errScriptTooLarge
	}
	return errReplyTooLarge
}

// run runs a request's scripts and transactions in order. It may stop after any of them; the connection then resends the rest.
func (r *scriptRunner) run(spec *engine.Speculation, request []byte) []byte {
	response := append(make([]byte, 0, 256), 0)
	q, ok := readScriptRequest(request)
	if ok {
		r.c.user = r.user(q.user, q.rules)
	}
	r.spec, r.databases = spec, q.databases
	defer func() { r.spec, r.notes = nil, nil }()
	sent := map[string]*cachedScript{}
	for _, source := range q.sources {
		s, _, err := r.cache.load(source, false)
		if ok = ok && err == nil; ok {
			sent[s.SHA] = s
		}
	}
	units, began := codec.Reader{Rest: q.units}, time.Now()
	for first := true; ; first = false {
		u := readScriptUnit(&units)
		if !ok || units.Failed || r.c.user == nil {
			o := abortedUnit("ERR the leader cannot read the script or the caller's ACL rules: upgrade all nodes")
			return o.appendTo(response)
		}
		scripts := r.resolve(&u, sent)
		if scripts == nil {
			response[0] = 1
			return response
		}
		spec.Begin()
		extended, err := r.runUnit(response, &u, scripts)
		if err == nil {
			err = r.checkReply(len(extended))
		}
		if err != nil {
			spec.Rollback()
			// Report the failure, unless a script exceeded a size limit that it shares with earlier ones in the request. That script is
			// retried in a request of its own.
			if first || !errors.Is(err, errScriptTooLarge) && !errors.Is(err, errReplyTooLarge) {
				o := abortedUnit(err.Error())
				response = o.appendTo(response)
			}
			return response
		}
		if response = extended; len(units.Rest) == 0 || spec.Size()+len(response) >= limits.EntryBytesTarget || time.Since(began) >= limits.ScriptBatchTime {
			return response
		}
	}
}

// resolve returns the script of each step, or nil if a source is missing.
func (r *scriptRunner) resolve(u *scriptUnit, sent map[string]*cachedScript) []*cachedScript {
	scripts := make([]*cachedScript, len(u.steps))
	for i := range u.steps {
		sha := u.steps[i].sha
		if scripts[i] = sent[sha]; scripts[i] == nil && sha != "" {
			if scripts[i] = r.cache.get(sha, false); scripts[i] == nil {
				return nil
			}
		}
	}
	return scripts
}

// scriptUsersMax limits the parsed ACL users that the script runner caches.
const scriptUsersMax = 1024

// user returns the user with the given rules, or nil if they are invalid.
func (r *scriptRunner) user(name, rules []byte) *acl.User {
	key := string(name) + " " + string(rules)
	u := r.users[key]
	if u == nil {
		if len(r.users) >= scriptUsersMax {
			clear(r.users)
		}
		u, _ = acl.NewUser(string(name)).Set(strings.Split(string(rules), " ")...)
		r.users[key] = u
	}
	return u
}

// runUnit runs one script or transaction and appends its outcome to response. After an error, whose text is the reply, its writes must be
// rolled back.
func (r *scriptRunner) runUnit(response []byte, u *scriptUnit, scripts []*cachedScript) (_ []byte, err error) {
	r.notes, r.noted = nil, 0
	if unchanged, err := r.spec.Unchanged(u.watches); err != nil || !unchanged {
		return (&unitOutcome{state: unitWatchFailed}).appendTo(response), abortError(err)
	}
	r.request.Spent = 0
	response = appendRan(response, len(u.steps))
	for i := range u.steps {
		step := &u.steps[i]
		r.c.db, r.readOnly = step.db, step.readOnly
		var reply kv.Value
		if scripts[i] != nil {
			reply, err = r.runScript(step, scripts[i].Script)
		} else {
			reply, err = r.call(step.args, u.v3)
		}
		if err != nil {
			return nil, err
		}
		size := reply.Size()
		r.noted += size
		if err := r.checkReply(r.noted); err != nil {
			return nil, err
		}
		response = appendReply(response, &reply, size)
	}
	return appendNotes(response, r.notes), nil
}

func (r *scriptRunner) runScript(step *scriptStep, s *script.Script) (kv.Value, error) {
	if s.Flags&script.NoWrites != 0 {
		r.readOnly = true
	} else if s.Shebang && step.readOnly {
		return kv.Error("ERR Can not execute a script with write flag using *_ro command."), nil
	}
	r.micros = max(r.micros+1, r.spec.Now().Wall*1000)
	r.request.Keys, r.request.Args = step.args[:step.keys], step.args[step.keys:]
	now := time.Now()
	r.started.Store(&now)
	reply, err := r.vm.Run(s, &r.request)
	r.started.Store(nil)
	// Carry over the work done so far, because the scripts of one transaction share the work limit.
	r.request.Keys, r.request.Args, r.request.Spent = nil, nil, r.vm.Spent()
	return reply, err
}

// abortError converts an engine error to the error reply of an aborted script. The reply made from a conflict error never reaches the
// client.
func abortError(err error) error {
	switch {
	case err == nil:
		return nil
	case errs.CodeOf(err) == errs.MessageTooLarge && errs.From(err).Message == "":
		return errScriptTooLarge
	case errs.CodeOf(err) == errs.MessageTooLarge:
		return errors.New("ERR " + errs.From(err).Message)
	}
	return fmt.Errorf("ERR the script was aborted: %w", err)
}
