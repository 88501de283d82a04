package compat

import (
	"slices"
	"strings"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// isScripting reports whether a command is SCRIPT or of the EVAL family.
func isScripting(spec *command.Spec) bool { return spec.Group == "scripting" }

func isEval(spec *command.Spec) bool { return isScripting(spec) && spec.NumKeys != 0 }

func evalCommand(name string) func(*conn, [][]byte) {
	spec := command.Lookup(name)
	return func(c *conn, a [][]byte) {
		p := &pendingUnit{format: formatScript}
		step, text := c.parseEval(spec, a, p)
		if text != "" {
			c.w.Error(text)
			return
		}
		c.trackReads(trackedAs(queued{spec, a}))
		// The leader's runner checks the flags of a shebang against EVAL_RO.
		if s := p.scripts[0]; step.keys == 0 && !(s.Shebang && step.readOnly) {
			if reply, ok := c.s.keyless.Run(c.memory.Context(), s.Script, &s.keyless, step.args, c.passOn); ok {
				writeReply(&c.w, reply)
				return
			}
		}
		c.addUnit(p, &scriptUnit{steps: []scriptStep{step}}, c.answering)
	}
}

// trackedAs returns q as CLIENT TRACKING should see it: a script counts as a read of its declared keys, like EVAL_RO.
func trackedAs(q queued) queued {
	if isEval(q.spec) {
		q.spec = command.Lookup("eval_ro")
	}
	return q
}

// parseEval parses a command of the EVAL family and adds its script to p, or returns the error text.
func (c *conn) parseEval(spec *command.Spec, a [][]byte, p *pendingUnit) (scriptStep, string) {
	keys, ok := resp.ParseInt(a[2])
	switch {
	case !ok:
		return scriptStep{}, argv.ErrNotInteger
	case keys > int64(len(a)-3):
		return scriptStep{}, "ERR Number of keys can't be greater than number of args"
	case keys < 0:
		return scriptStep{}, "ERR Number of keys can't be negative"
	}
	var s *cachedScript
	if strings.HasPrefix(spec.Name, "evalsha") {
		if s = c.s.findScript(a[1]); s == nil {
			return scriptStep{}, "NOSCRIPT No matching script. Please use EVAL."
		}
	} else {
		loaded, added, err := c.s.scripts.cache.load(a[1], false)
		if err != nil {
			return scriptStep{}, err.Error()
		}
		s, p.newScript = loaded, p.newScript || added
	}
	if !slices.Contains(p.scripts, s) {
		p.scripts = append(p.scripts, s)
	}
	return scriptStep{db: c.db, readOnly: spec.Is(command.ReadOnly), sha: s.SHA, keys: int(keys), args: a[3:]}, ""
}

func formatScript(w *resp.Buffer, o *unitOutcome) {
	if o.state == unitAborted {
		w.Error(string(o.replies[0]))
		return
	}
	results := o.results(1)
	formatCall(w, &results[0].Result, nil)
}

// results converts the replies of a script or transaction with n commands to engine results. A missing reply becomes "outcome unknown".
func (o *unitOutcome) results(n int) []engine.ExecResult {
	results := make([]engine.ExecResult, n)
	for i := range results {
		if i < len(o.replies) {
			results[i].Result.Stream = &engine.StreamResult{Value: o.replies[i]}
		} else {
			results[i].Result.Code = errs.OutcomeUnknown
		}
	}
	return results
}

// execScripts executes a MULTI transaction that contains a script. The script may read what earlier commands of the transaction write, so
// the leader's script runner executes all of the commands. refused holds, by index, the errors for commands that the ACL no longer allows.
func (c *conn) execScripts(t *transaction, watches []engine.Watch, refused map[int]string) {
	u := scriptUnit{transaction: true, v3: c.w.V3, watches: watches}
	p, parts := &pendingUnit{}, make([]execPart, len(t.commands))
	local, db := false, c.db
	for i, q := range t.commands {
		step, text := scriptStep{db: c.db, args: q.args}, refused[i]
		switch {
		case text != "":
		case isEval(q.spec):
			step, text = c.parseEval(q.spec, q.args, p)
		case handlers[q.spec.ID].build == nil:
			parts[i].local, local = q, true
			c.applyEarly(q)
			continue
		case scriptCommands[q.spec.ID] == nil:
			c.db = db
			c.w.Error(execAbort("'" + q.spec.Name + "' cannot be in a transaction with a script"))
			return
		case needsGroupGuard(q.spec):
			// Below feature level 4 a transaction with a script cannot contain this command, so abort the whole transaction.
			if text := c.s.cluster.NeedLevel(q.spec.Name, feature.Level4); text != "" {
				c.db = db
				c.w.Error(execAbort(text))
				return
			}
		}
		if text != "" {
			w := resp.Buffer{OnError: c.w.OnError}
			w.Error(text)
			parts[i].text = w.B
			continue
		}
		parts[i].format, u.steps = formatCall, append(u.steps, step)
	}
	c.db = db
	reads := make([]queued, len(t.commands))
	for i, q := range t.commands {
		parts[i].stats = c.s.ran(q.spec)
		reads[i] = trackedAs(q)
	}
	c.trackReads(reads...)
	steps := len(u.steps)
	p.format = func(w *resp.Buffer, o *unitOutcome) {
		switch o.state {
		case unitWatchFailed:
			w.NullArray()
		case unitAborted:
			w.Error(execAbort(string(o.replies[0])))
		default:
			c.formatExec(w, parts, o.results(steps))
		}
	}
	c.addUnit(p, &u, local || c.answering)
}

// applyEarly applies a queued SELECT or SCRIPT LOAD while its transaction is being prepared, because later commands of the transaction
// depend on it. The command runs again, in full, when the EXEC reply is formatted.
func (c *conn) applyEarly(q queued) {
	switch q.spec.Name {
	case "select":
		if db, text := c.parseSelect(q.args); text == "" {
			c.db = db
		}
	case "script|load":
		_, _, _ = c.s.scripts.cache.load(q.args[2], true) // a compile error is reported later, in the command's reply
	}
}

func cmdScriptLoad(c *conn, a [][]byte) {
	s, _, err := c.s.scripts.cache.load(a[2], true)
	if err != nil {
		c.w.Error(err.Error())
		return
	}
	c.s.broadcastScript(scriptStore, s.source)
	c.w.String(s.SHA)
}

func cmdScriptExists(c *conn, a [][]byte) {
	c.w.Array(len(a) - 2)
	for _, sha := range a[2:] {
		c.w.Bool01(c.s.findScript(sha) != nil)
	}
}

func cmdScriptShow(c *conn, a [][]byte) {
	if s := c.s.findScript(a[2]); s != nil {
		c.w.Bulk(s.source)
	} else {
		c.w.Error("NOSCRIPT No matching script.")
	}
}

func cmdScriptFlush(c *conn, a [][]byte) {
	if len(a) > 3 || len(a) == 3 && !is(a[2], "sync") && !is(a[2], "async") {
		c.w.Error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
		return
	}
	c.settle() // an earlier pipelined script could otherwise be cached again after the flush
	c.s.broadcastScript(scriptFlush, nil)
	c.s.scripts.cache.flush()
	c.w.OK()
}

func cmdScriptKill(c *conn, _ [][]byte) {
	if c.s.scripts.kill() || slices.ContainsFunc(c.s.broadcastScript(scriptKill, nil), func(r []byte) bool { return len(r) > 0 }) {
		c.w.OK()
		return
	}
	c.w.Error("NOTBUSY No scripts in execution right now.")
}

var scriptHelp = []string{
	"EXISTS <sha1> [<sha1> ...]", "    Report for each SHA-1 whether a node has the script.",
	"FLUSH [ASYNC|SYNC]", "    Remove all scripts from the nodes' caches.",
	"KILL", "    End the running script and discard its writes.",
	"LOAD <script>", "    Compile a script, cache it on all nodes and return its SHA-1.",
	"SHOW <sha1>", "    Return the source of a cached script.",
}
