// Package scripting runs Lua scripts. A connection's Pipeline sends them to the leader, whose Runner
// runs them and their commands on a speculation. compat/SCRIPTS.md has the design.
package scripting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/compat/internal/lua/keyless"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/compat/internal/observe/refusals"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Config is what a Runner needs of its node.
type Config struct {
	Cluster *clusterstate.Cache
	Policy  permit.Policy
	// Relay counts the subscribers of a channel. Others reaches the other nodes' runners, and may be nil.
	Relay  *pubsub.Relay
	Others pubsub.Transport
	// Refusals lists the commands that scripts call in vain. It may be nil.
	Refusals *refusals.List
	// Log implements redis.log.
	Log func(level int, message string)
}

// Runner holds a node's scripts, and runs all nodes' requests while it is the leader. Its
// exported methods are safe for concurrent use, except that Run takes one call at a time.
type Runner struct {
	Config
	keyless   *keyless.Runner
	cache     scriptCache
	vm        *script.VM
	functions functionRunner
	// started is when the running script began, by sinceStart, or 0.
	started atomic.Int64
	// users caches the ACL users parsed from the rules that recent callers sent.
	users map[string]*acl.User
	// streams parses stream commands, w takes their replies, and keyUses has the current command's keys.
	streams streamcmd.Parser
	w       resp.Buffer
	keyUses []command.KeyUse
	// request is reused for each script, and result and answer for each stream command.
	request script.Request
	result  proto.Result
	answer  proto.Answer
	// micros is the Unix time in microseconds that TIME returns to the running script. See nextMicros.
	micros int64

	// spec holds the uncommitted writes of the running script or transaction.
	spec      *engine.Speculation
	databases int64
	caller    *acl.User
	db        uint8
	readOnly  bool
	notes     []Note
	// noted is the total size in bytes of the replies and recorded side effects of the running script or transaction.
	noted int
	// subscribers caches the results of PUBLISH during a request.
	subscribers map[string]int
	published   published
	// tracked holds the keys that need no NoteUntracked. It is nil unless a tracked script runs.
	tracked map[string]bool

	// unit and response are reused for each request that fits.
	unit     unitBuffer
	response [64 << 10]byte
}

// NewRunner returns a runner with an empty cache.
func NewRunner(config Config) *Runner {
	r := &Runner{Config: config, vm: script.NewVM(), users: map[string]*acl.User{}, subscribers: map[string]int{}}
	log := func(level int, message string) { r.Log(level, message) }
	r.keyless, r.functions.r = keyless.NewRunner(log), r
	r.request = script.Request{Immutable: true, Transient: true, Call: r.callImmutably, Allowed: r.allowed, Log: log}
	r.streams = streamcmd.Parser{Cluster: r.Cluster, Query: func(q proto.Query) (proto.Answer, error) { return r.spec.Query(&q) }}
	return r
}

// callImmutably runs a script's command and returns a reply whose long strings are never overwritten, so the VM need not copy them.
func (r *Runner) callImmutably(args [][]byte) (kv.Value, error) {
	reply, err := r.callFromScript(args)
	if cap(r.w.B) >= script.SharedBytesMin { // the reply may alias this buffer, so do not reuse it
		r.w.B = nil
	}
	return reply, err
}

// Running reports whether this node is running a script as the leader.
func (r *Runner) Running() bool { return r.started.Load() != 0 }

var processStart = time.Now()

// sinceStart is a monotonic time that is never 0.
func sinceStart() int64 { return int64(time.Since(processStart)) + 1 }

// runningFor returns how long the current script has run, or 0.
func (r *Runner) runningFor() time.Duration {
	if started := r.started.Load(); started != 0 {
		return time.Duration(sinceStart() - started)
	}
	return 0
}

// killAfter is how long a script must have run for SCRIPT KILL to end it. Without it, the command would hit arbitrary scripts
// of a busy cluster.
const killAfter = 20 * time.Millisecond

// kill ends the running script, and reports whether there was one.
func (r *Runner) kill() bool {
	if r.keyless.Kill(killAfter) {
		return true
	}
	if r.runningFor() < killAfter {
		return false
	}
	r.vm.Kill()
	return true
}

var errReplyTooLarge = fmt.Errorf("ERR script exceeded its limit of %d MiB of reply and published messages", limits.TransactionBytesMax>>20)

var errNoMemory = errors.New("OOM the script's reply and published messages need more memory than a node has left")

// checkReply returns an error if a script response of size bytes would exceed the reply size limit.
func (r *Runner) checkReply(size int) error {
	switch {
	case size <= r.spec.ReplyRoom():
		return nil
	case size <= limits.TransactionBytesMax:
		return errNoMemory
	}
	return errReplyTooLarge
}

// Run runs a request's scripts and transactions in order. It may stop after any of them; the connection then resends the rest.
func (r *Runner) Run(spec *engine.Speculation, request []byte) []byte {
	response := r.runUnits(spec, request, append(r.response[:0], 0))
	r.unit = (unitBuffer{})
	if cap(response) > len(r.response) {
		return response
	}
	return slices.Clone(response)
}

func (r *Runner) runUnits(spec *engine.Speculation, request, response []byte) []byte {
	q, ok := readScriptRequest(request)
	if ok {
		r.caller = r.user(q.user, q.rules)
	}
	r.spec, r.databases, r.published = spec, q.databases, published{}
	defer func() { r.spec, r.notes = nil, nil }()
	defer clear(r.subscribers)
	sent := map[string]*cachedScript{}
	for _, source := range q.sources {
		s, _, err := r.cache.load(source, false)
		if ok = ok && err == nil; ok {
			sent[s.SHA] = s
		}
	}
	units, began := codec.Reader{Rest: q.units}, time.Now()
	for first := true; ; first = false {
		u := readScriptUnit(&units, &r.unit)
		if !ok || units.Failed || r.caller == nil {
			o := abortedUnit("ERR the leader cannot read the script or the caller's ACL rules: upgrade all nodes")
			return o.appendTo(response)
		}
		scripts := r.resolve(&u, sent)
		if scripts == nil {
			response[0] = 1
			return response
		}
		r.published = published{logged: u.Logged, barred: r.published.barred || !first && u.afterPublish, bytes: r.published.bytes}
		spec.Begin()
		extended, err := r.runUnit(response, &u, scripts)
		if err == nil {
			err = r.checkReply(len(extended))
		}
		if err != nil {
			spec.Rollback()
			// Report the failure, unless it comes from the script's place in the request, as with a size limit that is partly used up. In that case omit
			// the result: the connection then resends the script as the first of a new request.
			if first || !errors.Is(err, errReplyTooLarge) && !errors.Is(err, errBarred) {
				o := abortedUnit(err.Error())
				response = o.appendTo(response)
			}
			return response
		}
		response = extended
		if len(units.Rest) == 0 || len(response)+r.published.bytes >= limits.EntryBytesTarget || time.Since(began) >= limits.ScriptBatchTime {
			return response
		}
	}
}

// resolve returns the compiled script for each command of u, with nil elements for commands that are not scripts. It returns nil if a
// script is neither in sent nor in the cache.
func (r *Runner) resolve(u *Unit, sent map[string]*cachedScript) []*cachedScript {
	scripts := slices.Grow(r.unit.scripts[:0], len(u.Steps))[:len(u.Steps)]
	for i := range u.Steps {
		sha := u.Steps[i].sha
		scripts[i] = sent[sha]
		if scripts[i] == nil && sha != "" {
			scripts[i] = r.cache.get(sha, false)
			if scripts[i] == nil {
				return nil
			}
		}
	}
	return scripts
}

// scriptUsersMax limits the parsed ACL users that the script runner caches.
const scriptUsersMax = 1024

// user returns the user with the given rules, or nil if they are invalid.
func (r *Runner) user(name, rules []byte) *acl.User {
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
func (r *Runner) runUnit(response []byte, u *Unit, scripts []*cachedScript) (_ []byte, err error) {
	r.notes, r.noted = nil, 0
	if unchanged, err := r.spec.Unchanged(u.Watches); err != nil || !unchanged {
		return (&Outcome{State: WatchFailed}).appendTo(response), abortError(err)
	}
	r.request.Spent = 0
	response = appendRan(response, len(u.Steps))
	for i := range u.Steps {
		step := &u.Steps[i]
		r.db, r.readOnly = step.db, step.readOnly
		var reply kv.Value
		if scripts[i] != nil {
			reply, err = r.runScript(step, scripts[i].Script, u.Tracked)
		} else if spec, _ := findInScript(step.args); spec != nil && IsFunctionStep(spec) {
			reply, err = r.functions.run(spec, step.args, u.Tracked)
		} else {
			if spec != nil && spec.Is(command.PubSub) && len(u.Receipts) > 0 {
				r.published.receipt, u.Receipts = u.Receipts[0], u.Receipts[1:]
			}
			reply, err = r.call(step.args, u.V3)
			r.published.receipt = 0
		}
		if err != nil {
			return nil, err
		}
		size := reply.Size()
		r.noted += size
		if err := r.checkReply(r.noted); err != nil {
			return nil, err
		}
		var grant budget.Grant
		if r.noted >= budget.Step && grant.Reserve(budget.Append(r.noted, size)) != nil {
			return nil, errNoMemory
		}
		response = appendReply(response, &reply, size)
		grant.Release()
	}
	return appendNotes(response, r.notes), nil
}

const errMayWrite = "ERR Can not execute a script with write flag using *_ro command."

func (r *Runner) runScript(step *Step, s *script.Script, tracked bool) (kv.Value, error) {
	if s.Flags&script.NoWrites != 0 {
		r.readOnly = true
	} else if s.Shebang && step.readOnly {
		return kv.Error(errMayWrite), nil
	}
	return r.runLua(s, "", step.args[:step.keys], step.args[step.keys:], tracked)
}

// nextMicros returns a script's time. It is after the last script's, unless the cluster's date has been set back.
func nextMicros(last, now int64) int64 {
	const leadMax = 5e6 // more than the skew that the date tolerates
	if last-now > leadMax {
		return now
	}
	return max(last+1, now)
}

// runLua runs a script, or a function of a library.
func (r *Runner) runLua(s *script.Script, function string, keys, args [][]byte, tracked bool) (kv.Value, error) {
	if tracked {
		r.tracked = map[string]bool{}
		for _, key := range keys {
			r.tracked[string(key)] = true
		}
	}
	r.micros = nextMicros(r.micros, r.spec.Now().Wall*1000)
	r.request.Function, r.request.Keys, r.request.Args = function, keys, args
	r.started.Store(sinceStart())
	reply, err := r.vm.Run(s, &r.request)
	r.started.Store(0)
	r.request.Function, r.tracked = "", nil
	// Carry over the work done so far, because the scripts of one transaction share the work limit.
	r.request.Keys, r.request.Args, r.request.Spent = nil, nil, r.vm.Spent()
	return reply, err
}

// abortError converts an engine error to the error reply of an aborted script. After a conflict with a concurrent write the script is run
// again, so the client never sees the reply for that error.
func abortError(err error) error {
	switch {
	case err == nil:
		return nil
	case errs.CodeOf(err) == errs.MemoryLimit:
		return errors.New(render.ErrorText(err))
	case errs.CodeOf(err) == errs.Conflict:
		return render.ErrWatchTooOld
	case errs.CodeOf(err) == errs.MessageTooLarge:
		return errors.New("ERR " + errs.From(err).Message)
	}
	return fmt.Errorf("ERR the script was aborted: %w", err)
}
