package compat

import (
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/lua/scripting"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
)

// isEval reports whether only the script runner can execute a command.
func isEval(spec *command.Spec) bool { return handlers[spec.ID].effects.Has(pipeline.Script) }

func (c *conn) parseEval(spec *command.Spec, a [][]byte, p *scripting.Pending) (scripting.Step, string) {
	step, text := c.s.scripts.ParseEval(spec, a, c.db, p)
	if c.link != nil {
		c.s.scripts.Share(p)
	}
	return step, text
}

func evalCommand(name string) func(*conn, [][]byte) {
	spec := command.Lookup(name)
	return func(c *conn, a [][]byte) {
		p := &scripting.Pending{Format: formatScript}
		step, text := c.parseEval(spec, a, p)
		if text != "" {
			c.w.Error(text)
			return
		}
		if reply, ok := c.s.scripts.RunKeyless(c.memory.Context(), p, &step, c.beforeSlowWork); ok {
			writeReply(&c.w, reply)
			return
		}
		if !c.admission.admit(spec, a) {
			return
		}
		c.track(queued{spec, a})
		if planned, ok := c.plan(handlers[spec.ID].effects, false); ok {
			c.addUnit(p, &scripting.Unit{Logged: c.s.messages != nil, Steps: []scripting.Step{step}}, planned)
		}
	}
}

func formatScript(w *resp.Buffer, o *scripting.Outcome) {
	if o.State == scripting.Aborted {
		w.Error(string(o.Replies[0]))
		return
	}
	if len(o.Replies) == 0 {
		w.Error(render.ErrUnknownOutcome)
		return
	}
	writeReply(w, o.Replies[0])
}

// execScripts has the leader's script runner execute a transaction.
// refused holds, by index, the errors for commands that the ACL no longer allows.
func (c *conn) execScripts(t *transaction, watches []proto.Watch, refused map[int]string, planned pipeline.Step) {
	u := scripting.Unit{Transaction: true, V3: c.w.V3, Watches: watches, Logged: t.logged}
	p, parts := &scripting.Pending{Tally: t.tally}, make([]execPart, len(t.commands))
	db := c.db
	for i, q := range t.commands {
		step, text := scripting.CommandStep(c.db, q.args), refused[i]
		op := operation.Op{Format: formatCall}
		switch {
		case text != "":
		case t.logs(q):
			op, text = c.buildMessage(t.tally, q)
			u.Receipts = t.tally.Receipts
		case isEval(q.spec):
			step, text = c.parseEval(q.spec, q.args, p)
		case handlers[q.spec.ID].build == nil && planned.Sync: // otherwise it is a PUBLISH
			parts[i].local = q
			c.applyEarly(q)
			continue
		case !scripting.CanCall(q.spec):
			c.db = db
			c.w.Error(execAbort("'" + q.spec.Name + "' cannot be in a transaction with a script"))
			return
		}
		if text != "" {
			w := resp.Buffer{OnError: c.w.OnError}
			w.Error(text)
			parts[i].text = w.B
			continue
		}
		parts[i].format, u.Steps = op.Format, append(u.Steps, step)
	}
	c.db = db
	for i, q := range t.commands {
		parts[i].stats = c.s.ran(q.spec)
		if !t.effects.Has(pipeline.Script) && refused[i] == "" {
			c.audit(q.spec, q.args, nil)
		}
	}
	steps := len(u.Steps)
	p.Format = func(w *resp.Buffer, o *scripting.Outcome) {
		switch o.State {
		case scripting.WatchFailed:
			w.NullArray()
		case scripting.Aborted:
			w.Error(execAbort(string(o.Replies[0])))
		default:
			c.formatExec(w, parts, o.Results(steps))
			c.order.Replied(len(w.B))
		}
	}
	c.addUnit(p, &u, planned)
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
		c.s.scripts.Preload(q.args[2]) // a compile error is reported later, in the command's reply
	}
}

func cmdScriptLoad(c *conn, a [][]byte) {
	sha, err := c.s.scripts.Load(a[2])
	if err != nil {
		c.w.Error(err.Error())
		return
	}
	c.w.String(sha)
}

func cmdScriptExists(c *conn, a [][]byte) {
	c.w.Array(len(a) - 2)
	for _, sha := range a[2:] {
		_, ok := c.s.scripts.Source(sha)
		c.w.Bool01(ok)
	}
}

func cmdScriptShow(c *conn, a [][]byte) {
	if source, ok := c.s.scripts.Source(a[2]); ok {
		c.w.Bulk(source)
	} else {
		c.w.Error("NOSCRIPT No matching script.")
	}
}

func cmdScriptFlush(c *conn, a [][]byte) {
	if len(a) > 3 || len(a) == 3 && !is(a[2], "sync") && !is(a[2], "async") {
		c.w.Error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
		return
	}
	c.s.scripts.Flush()
	c.w.OK()
}

func cmdScriptKill(c *conn, _ [][]byte) {
	if c.s.scripts.Kill() {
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

// cmdFunctionStats asks the runner, unless a slow function keeps that busy.
func cmdFunctionStats(c *conn, a [][]byte) {
	if reply := c.s.scripts.BusyStats(); reply != nil {
		writeReply(&c.w, reply)
		return
	}
	evalCommand("function|stats")(c, a)
}

var functionHelp = []string{
	"DELETE <library>", "    Remove a library and its functions.",
	"FLUSH [ASYNC|SYNC]", "    Remove all libraries.",
	"KILL", "    End the running function or script and discard its writes.",
	"LIST [LIBRARYNAME <pattern>] [WITHCODE]", "    Describe the libraries and their functions.",
	"LOAD [REPLACE] <source>", "    Store a library in the cluster and return its name.",
	"STATS", "    Count libraries and functions, and show a slow function that is running.",
}
