package passthrough

import (
	"cmp"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/upstream/proxy"
	"tercet.dev/tercet/compat/resp"
)

// inTransaction handles a command, such as ECHO, that does not decide whether a transaction runs in Tercet or on the upstream. It returns
// true if a transaction that runs on the upstream has taken the command.
func (c *Client) inTransaction(name string, args [][]byte) bool {
	switch c.multi {
	case multiUpstream:
		table, _ := c.router.upstreamCommands()
		known, ok := lookUp(table, name, args)
		c.keyUses = c.keyUses[:0]
		if text := c.upstreamPermission(nil, name, args); text != "" {
			c.refuseInMulti(text)
			return true
		}
		c.queueUpstream(args, known, ok, -1)
		return true
	case multiOpen:
		c.conn.Local.Begin()
	}
	return false
}

// decideMulti fixes whether the open transaction runs in Tercet or on the upstream, and moves its queued commands there.
func (c *Client) decideMulti(side multiSide) {
	c.multi = side
	if side == multiLog {
		c.conn.Local.Begin()
		if c.dirty {
			c.conn.Local.Fail()
		}
		return
	}
	commands, failed := c.conn.Local.Take()
	c.dirty = c.dirty || failed
	table, _ := c.router.upstreamCommands()
	uses := c.keyUses // save the current command's keys, which processing the queued commands overwrites
	c.keyUses = nil
	for _, args := range commands {
		known, ok := lookUp(table, command.Lower(args[0]), args)
		if c.addUpstream(args, known, ok, -1) != "" {
			c.dirty = true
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
func (c *Client) refuseInMulti(text string) {
	if c.multi != multiNone {
		c.dirty = true
	}
	c.conn.Local.Fail()
	c.conn.Replies.Fail(text)
}

func (c *Client) queueUpstream(args [][]byte, known UpstreamCommand, isKnown bool, slot int) {
	if refusal := c.addUpstream(args, known, isKnown, slot); refusal != "" {
		c.refuseInMulti(refusal)
		return
	}
	c.w.Simple("QUEUED")
	c.conn.Replies.Emit()
}

// addUpstream buffers a command of an upstream transaction, or returns an error text. The transaction is sent whole at EXEC: only then is
// its shard known, and it can then be redirected as a unit.
func (c *Client) addUpstream(args [][]byte, known UpstreamCommand, isKnown bool, slot int) (refusal string) {
	t := &c.queue
	switch {
	case isKnown && (known.Arity > 0 && len(args) != known.Arity || len(args) < -known.Arity):
		return "ERR wrong number of arguments for '" + command.Lower(args[0]) + "' command"
	case isKnown && known.NoMulti:
		return "ERR Command not allowed inside a transaction"
	case slot >= 0 && t.Slot() >= 0 && slot != t.Slot() && c.router.Pool.Clustered():
		return "CROSSSLOT Keys in request don't hash to the same slot"
	}
	size := argv.QueuedSize(args)
	if !c.router.Pool.Budget(size) {
		return "ERR no memory for a transaction of this size"
	}
	t.taken, t.user = t.taken+size, cmp.Or(t.user, c.request.User)
	t.Add(args, slot)
	if c.request.Tracking && known.ReadOnly {
		for _, u := range c.keyUses {
			t.reads = append(t.reads, string(args[u.Index]))
		}
	}
	return ""
}

type upstreamQueue struct {
	proxy.Transaction
	user  *acl.User // whose rules admitted the first command
	taken int       // bytes charged to the memory budget
	reads []string  // the keys that were read under CLIENT TRACKING
}

func (c *Client) dropUpstreamMulti() {
	c.router.Pool.Budget(-c.queue.taken)
	c.queue = upstreamQueue{}
	c.multi, c.dirty = multiNone, false
}

// endUpstreamMulti handles EXEC and DISCARD of a transaction that runs on the upstream, or whose location is still undecided.
func (c *Client) endUpstreamMulti(name string) bool {
	switch {
	case c.multi != multiOpen || !c.conn.Local.Open():
	// No queued command decided where the transaction runs, so run it on the upstream, where the client's WATCH is.
	case c.up.Watching():
		c.decideMulti(multiUpstream)
	default:
		c.decideMulti(multiLog)
	}
	if c.multi == multiNone || c.multi == multiLog {
		c.multi, c.dirty = multiNone, false
		return false
	}
	defer c.dropUpstreamMulti()
	c.conn.Local.End() // also unwatches the keys in Tercet
	switch {
	case name == "discard":
		c.up.Unwatch()
		c.w.OK()
	case c.dirty:
		c.up.Unwatch()
		c.w.Error("EXECABORT Transaction discarded because of previous errors.")
	case c.multi == multiOpen && !c.up.Watching():
		c.w.Array(0)
	default:
		c.execUpstream()
		return true
	}
	c.conn.Replies.Emit()
	return true
}

func (c *Client) execUpstream() {
	refusal := c.refreshUser()
	if refusal == "" && c.queue.user != nil && !samePermissions(c.queue.user, c.request.User) {
		refusal = "EXECABORT Transaction discarded because the user's permissions have changed."
	}
	if refusal != "" {
		c.up.Unwatch()
		c.conn.Replies.Fail(refusal)
		return
	}
	if _, err := c.router.upstreamCommands(); err != nil {
		c.up.Unreachable(err)
		return
	}
	after := resp.Buffer{V3: true}
	if c.conn.Tracked() {
		c.invalidateNames(&after, c.queue.reads)
	}
	c.up.Exec(&c.queue.Transaction, after.B)
}
