package passthrough

import (
	"bytes"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/cluster/hashslot"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
)

// Route forwards a command if it belongs to the upstream, and reports whether it handled the command. spec is nil for a command that
// Tercet does not know.
func (c *Client) Route(spec *command.Spec, r Request) bool {
	c.request = r
	handled := c.route(spec, r.Args)
	c.request, c.checked = Request{}, acl.Access{} // do not keep a large read buffer
	return handled
}

func (c *Client) route(spec *command.Spec, args [][]byte) bool {
	name := command.Lower(args[0][:min(len(args[0]), 64)])
	if hasNULInName(name, args) {
		c.refuseInMulti(render.UnknownCommand(args))
		return true
	}
	switch name {
	case "hello", "auth", "client", "quit", "echo", "acl", "command", "config", "info", "cluster", "readonly", "readwrite", "role", "tercet", "time",
		"lolwut", "asking", "latency", "slowlog", "sentinel":
		if spec != nil {
			if (name == "hello" || name == "auth") && (c.multi == multiOpen || c.multi == multiUpstream) {
				c.refuseInMulti("ERR Command not allowed inside a transaction")
				return true
			}
			if spec.Is(command.NoMulti) && c.multi == multiUpstream { // an older upstream would take it
				c.refuseInMulti(render.NotInTransaction(spec))
				return true
			}
			// Refuse TERCET on an upstream key: it would act on a local stream that no other command can reach.
			if name == "tercet" && spec.First != 0 && spec.First < len(args) && !c.router.isLocalKey(args[spec.First]) {
				c.refuseInMulti("ERR 'tercet' runs in Tercet only, and keys that match none of " + strings.Join(c.router.Keep, " ") +
					" are on the upstream: use keys that match one of these")
				return true
			}
			return c.inTransaction(name, args)
		}
	case "wait", "waitaof":
		// Writes to Tercet are durable once acknowledged, so forward WAIT and WAITAOF only after a write to the upstream.
		if !c.wrote || c.multi != multiNone {
			return c.inTransaction(name, args)
		}
	case "reset":
		c.dropUpstreamMulti()
		c.up.Reset()
		c.grants.endSubscriptions()
		c.wrote = false
		return false
	case "unwatch":
		if !c.up.Watching() || c.multi != multiNone {
			return c.inTransaction(name, args)
		}
		c.conn.Local.End()
		c.up.Unwatch()
		c.w.OK()
		c.conn.Replies.Emit()
		return true
	case "ping":
		return c.up.Ping(args) || c.inTransaction(name, args)
	case "multi":
		if !c.conn.Local.Open() && c.multi == multiNone {
			c.multi = multiOpen
			c.w.OK()
		} else {
			c.dirty = c.dirty || c.multi != multiNone
			c.w.Error("ERR MULTI calls can not be nested")
		}
		c.conn.Replies.Emit()
		return true
	case "exec", "discard":
		return c.endUpstreamMulti(name)
	}
	var table map[string]UpstreamCommand
	var err error
	// A command on Tercet's keys must not wait for the first contact with the upstream.
	if c.router.known.Load() != nil || spec == nil || c.sideOf(spec, name, args, UpstreamCommand{}, false) != sideLog || len(c.keyUses) == 0 {
		table, err = c.router.upstreamCommands()
	}
	if err != nil && (spec == nil || name == "module") { // only the upstream knows its modules
		c.up.Unreachable(err)
		return true
	}
	known, isKnown := lookUp(table, name, args)
	where := c.sideOf(spec, name, args, known, isKnown)
	if (c.up.Watching() && where == sideLog || c.conn.Local.Watching() && where == sideUpstream) &&
		(name == "watch" || c.multi == multiOpen) {
		where = sideBoth
	}
	switch where {
	case sideLog:
		if c.multi == multiUpstream {
			c.refuseInMulti("ERR this transaction runs on the upstream, and the command uses keys stored in Tercet: use two transactions")
			return true
		}
		if c.multi == multiOpen {
			c.decideMulti(multiLog)
		}
		return false
	case sideBoth:
		what := "the keys of this command"
		if c.multi != multiNone || name == "watch" {
			what = "the keys of this command and the watched keys"
		}
		c.refuseInMulti("ERR " + what + " are on two servers: those that match " + strings.Join(c.router.Keep, " ") +
			" are in Tercet, others on the upstream; use one command for each server")
		return true
	case sideNone:
		c.refuseInMulti("ERR '" + name + "' runs on the upstream only, and keys that match " + strings.Join(c.router.Keep, " ") +
			" are in Tercet: use keys that match none of these")
		return true
	}
	if c.multi == multiLog {
		c.refuseInMulti("ERR this transaction runs in Tercet, and the command belongs to the upstream: use two transactions")
		return true
	}
	if text := c.upstreamPermission(spec, name, args); text != "" {
		c.refuseInMulti(text)
		return true
	}
	slot := -1
	if c.router.Pool.Clustered() && len(c.keyUses) > 0 && c.keyUses[0].Index < len(args) {
		slot = hashslot.Of(args[c.keyUses[0].Index])
	}
	switch name {
	case "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe":
		if c.multi != multiNone {
			c.refuseInMulti("ERR Command not allowed inside a transaction")
			return true
		}
		c.settle() // pub/sub messages must not overtake earlier replies
		if err != nil {
			c.up.Unreachable(err)
		} else {
			c.grants.subscribe(name, args[1:])
			if c.stillPermitted() {
				c.up.Subscribe(name, args, slot)
			}
		}
		return true
	}
	if !c.w.V3 && c.up.Subscribed() {
		c.refuseInMulti(render.SubscribedOnly(name))
		return true
	}
	c.wrote = c.wrote || known.Writes
	waits := known.Waits && c.multi == multiNone && (name != "xread" && name != "xreadgroup" || indexAfter(args, "block", 1) > 0)
	if c.waits && !c.conn.Replies.InFlight() {
		c.waits = false
		c.grants.endWaits()
	}
	if waits {
		c.waits = true
		c.grants.wait(c.checked)
		defer c.stillPermitted() // once the command is in flight
	}
	if c.multi == multiOpen {
		c.decideMulti(multiUpstream)
	}
	if c.multi == multiUpstream {
		c.queueUpstream(args, known, isKnown, slot)
		return true
	}
	switch {
	case err != nil:
		c.up.Unreachable(err)
	case name == "watch":
		c.up.Watch(args, slot)
	case (name == "wait" || name == "waitaof") && !c.router.Pool.Clustered():
		c.up.Wait(args)
	case slot < 0 && c.router.Pool.Clustered():
		c.up.SendKeyless(name, args, known.Everywhere, known.Fold)
	case known.Sessionless && c.mayShare(&c.request):
		c.up.Share(c.request.Raw)
	default:
		c.up.Send(args, slot, c.trackUpstream(args, known))
	}
	return true
}

// trackUpstream returns the invalidation to send after the reply to a tracked read, or nil.
func (c *Client) trackUpstream(args [][]byte, known UpstreamCommand) []byte {
	if !c.conn.Tracked() || !known.ReadOnly {
		return nil
	}
	names := make([]string, len(c.keyUses))
	for i, k := range c.keyUses {
		names[i] = string(args[k.Index])
	}
	w := resp.Buffer{V3: true}
	c.invalidateNames(&w, names)
	return w.B
}

// hasNULInName reports whether a command or subcommand name contains a NUL byte. The upstream would ignore the rest of the name, and so
// could run a command that bypassed the ACL check here.
func hasNULInName(name string, args [][]byte) bool {
	if bytes.IndexByte(args[0], 0) >= 0 {
		return true
	}
	if len(args) == 1 {
		return false
	}
	word, _, cut := bytes.Cut(args[1], []byte{0})
	if !cut || len(word) > 32 {
		return false
	}
	_, known := command.AnyID(name + "|" + command.Lower(word))
	return known
}

// mayShare reports whether the current command, which needs no connection state, can be forwarded over an upstream connection that clients
// share.
func (c *Client) mayShare(r *Request) bool {
	if c.conn.Replies.Muted() || r.Tracking { // CLIENT REPLY and tracking must suppress or add to individual replies
		return false
	}
	return c.up.MayShare(r.Raw)
}

// Share is the fast path for typical cache commands. If a command needs no connection state, passes the ACL check and has only keys of
// the upstream server, Share forwards it over a shared connection and returns true.
func (c *Client) Share(r Request) (spec *command.Spec, shared bool) {
	args := r.Args
	plain := c.router.plain.Load()
	if plain == nil || c.multi != multiNone || c.conn.Local.Open() || !c.mayShare(&r) {
		return nil, false
	}
	var low [24]byte
	if len(args[0]) > len(low) {
		return nil, false
	}
	for i, b := range args[0] {
		if b >= 'A' && b <= 'Z' {
			b += 'a' - 'A'
		}
		low[i] = b
	}
	known := (*plain)[string(low[:len(args[0])])]
	if known == nil {
		return nil, false
	}
	c.keyUses = known.keys(c.keyUses[:0], args)
	for _, u := range c.keyUses {
		if c.router.isLocalKey(args[u.Index]) {
			return nil, false
		}
	}
	if verdict, _ := r.User.Check(&acl.Access{Command: known.id, Args: args, Keys: c.keyUses}); verdict != acl.Allowed {
		return nil, false
	}
	c.wrote = c.wrote || known.Writes
	c.up.Share(r.Raw)
	return known.spec, true
}
