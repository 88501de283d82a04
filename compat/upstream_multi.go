package compat

import (
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/resp"
)

// inTransaction handles a command, such as ECHO, that does not decide whether a transaction runs in Tercet or on the upstream. It returns
// true if a transaction that runs on the upstream has taken the command.
func (c *conn) inTransaction(name string, args [][]byte) bool {
	switch c.upMulti {
	case multiUpstream:
		table, _ := c.s.upstreamCommands()
		known, ok := lookUp(table, name, args)
		c.keyUses = c.keyUses[:0]
		if text := c.upstreamPermission(nil, name, args); text != "" {
			c.refuseInMulti(text)
			return true
		}
		c.queueUpstream(args, known, ok, -1)
		return true
	case multiOpen:
		if c.multi == nil {
			c.multi = &transaction{} // queue here until a command decides between Tercet and the upstream
		}
	}
	return false
}

// decideMulti fixes whether the open transaction runs in Tercet or on the upstream, and moves its queued commands there.
func (c *conn) decideMulti(side multiSide) {
	c.upMulti = side
	early := c.multi
	if early == nil {
		early = &transaction{}
	}
	if side == multiLog {
		early.dirty = early.dirty || c.upDirty
		c.multi = early
		return
	}
	commands := early.commands
	c.dropQueued()
	c.multi, c.upDirty = nil, c.upDirty || early.dirty
	table, _ := c.s.upstreamCommands()
	uses := c.keyUses // save the current command's keys, which processing the queued commands overwrites
	c.keyUses = nil
	for _, q := range commands {
		known, ok := lookUp(table, lower(q.args[0]), q.args)
		if c.addUpstream(q.args, known, ok, -1) != "" {
			c.upDirty = true
		}
	}
	c.keyUses = uses
}

// multiSide says whether an open transaction runs in Tercet or on the upstream. It is multiOpen until a command decides that.
type multiSide uint8

const (
	multiNone multiSide = iota
	multiOpen
	multiLog
	multiUpstream
)

// refuseInMulti replies with an error and makes any open transaction fail.
func (c *conn) refuseInMulti(text string) {
	if c.upMulti != multiNone {
		c.upDirty = true
	}
	c.failTransaction()
	c.replies.Fail(text)
}

func (c *conn) queueUpstream(args [][]byte, known UpstreamCommand, isKnown bool, slot int) {
	if refusal := c.addUpstream(args, known, isKnown, slot); refusal != "" {
		c.refuseInMulti(refusal)
		return
	}
	c.w.Simple("QUEUED")
	c.replies.Emit()
}

// addUpstream buffers a command of an upstream transaction, or returns an error text. The transaction is sent whole at EXEC: only then is
// its shard known, and it can then be redirected as a unit.
func (c *conn) addUpstream(args [][]byte, known UpstreamCommand, isKnown bool, slot int) (refusal string) {
	t := &c.upQueue
	switch {
	case isKnown && (known.Arity > 0 && len(args) != known.Arity || len(args) < -known.Arity):
		return "ERR wrong number of arguments for '" + lower(args[0]) + "' command"
	case isKnown && known.NoMulti:
		return "ERR Command not allowed inside a transaction"
	case slot >= 0 && t.Slot() >= 0 && slot != t.Slot() && c.s.proxy.Clustered():
		return "CROSSSLOT Keys in request don't hash to the same slot"
	}
	size := argv.QueuedSize(args)
	if !c.s.memory.Take(size) {
		return "ERR no memory for a transaction of this size"
	}
	t.taken += size
	t.Add(args, slot)
	if c.tracking.on && known.ReadOnly {
		for _, u := range c.keyUses {
			t.reads = append(t.reads, string(args[u.Index]))
		}
	}
	return ""
}

type upstreamQueue struct {
	proxy.Transaction
	taken int      // bytes charged to the memory budget
	reads []string // the keys that were read under CLIENT TRACKING
}

func (c *conn) dropUpstreamMulti() {
	c.s.memory.Take(-c.upQueue.taken)
	c.upQueue = upstreamQueue{}
	c.upMulti, c.upDirty = multiNone, false
}

// endUpstreamMulti handles EXEC and DISCARD of a transaction that runs on the upstream, or whose location is still undecided.
func (c *conn) endUpstreamMulti(name string) bool {
	switch {
	case c.upMulti != multiOpen || c.multi == nil:
	// No queued command decided where the transaction runs, so run it on the upstream, where the client's WATCH is.
	case c.up.Watching():
		c.decideMulti(multiUpstream)
	default:
		c.decideMulti(multiLog)
	}
	if c.upMulti == multiNone || c.upMulti == multiLog {
		c.upMulti, c.upDirty = multiNone, false
		return false
	}
	defer c.dropUpstreamMulti()
	c.endTransaction() // also unwatches the keys in Tercet
	switch {
	case name == "discard":
		c.up.Unwatch()
		c.w.OK()
	case c.upDirty:
		c.up.Unwatch()
		c.w.Error("EXECABORT Transaction discarded because of previous errors.")
	case c.upMulti == multiOpen && !c.up.Watching():
		c.w.Array(0)
	default:
		c.execUpstream()
		return true
	}
	c.replies.Emit()
	return true
}

func (c *conn) execUpstream() {
	if _, err := c.s.upstreamCommands(); err != nil {
		c.up.Unreachable(err)
		return
	}
	after := resp.Buffer{V3: true}
	if c.tracking.tracked() {
		c.invalidateNames(&after, c.upQueue.reads)
	}
	c.up.Exec(&c.upQueue.Transaction, after.B)
}
