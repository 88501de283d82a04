package compat

import (
	"bytes"
	"slices"
	"strings"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
)

// passThrough forwards a command if it belongs to the upstream, and reports whether it handled the command. spec is nil for a command that
// Tercet does not know.
func (c *conn) passThrough(spec *command.Spec, args [][]byte) bool {
	name := lower(args[0][:min(len(args[0]), 64)])
	if hasNULInName(name, args) {
		c.refuseInMulti(render.UnknownCommand(args))
		return true
	}
	switch name {
	case "hello", "auth", "client", "quit", "echo", "acl", "command", "config", "info", "cluster", "readonly", "readwrite", "role", "tercet", "time",
		"lolwut", "asking", "latency", "slowlog", "sentinel":
		if spec != nil {
			if (name == "hello" || name == "auth") && (c.upMulti == multiOpen || c.upMulti == multiUpstream) {
				c.refuseInMulti("ERR Command not allowed inside a transaction")
				return true
			}
			// Refuse TERCET on an upstream key: it would act on a local stream that no other command can reach.
			if name == "tercet" && spec.First != 0 && spec.First < len(args) && !c.s.isLocalKey(args[spec.First]) {
				c.refuseInMulti("ERR 'tercet' runs in Tercet only, and keys that match none of " + strings.Join(c.s.opts.UpstreamKeep, " ") +
					" are on the upstream: use keys that match one of these")
				return true
			}
			return c.inTransaction(name, args)
		}
	case "wait", "waitaof":
		// Writes to Tercet are durable once acknowledged, so forward WAIT and WAITAOF only after a write to the upstream.
		if !c.upWrote || c.upMulti != multiNone {
			return c.inTransaction(name, args)
		}
	case "reset":
		c.dropUpstreamMulti()
		c.up.Reset()
		c.upWrote = false
		return false
	case "unwatch":
		if !c.up.Watching() || c.upMulti != multiNone {
			return c.inTransaction(name, args)
		}
		c.watches = nil
		c.up.Unwatch()
		c.w.OK()
		c.replies.Emit()
		return true
	case "ping":
		return c.up.Ping(args) || c.inTransaction(name, args)
	case "multi":
		if c.multi == nil && c.upMulti == multiNone {
			c.upMulti = multiOpen
			c.w.OK()
		} else {
			c.upDirty = c.upDirty || c.upMulti != multiNone
			c.w.Error("ERR MULTI calls can not be nested")
		}
		c.replies.Emit()
		return true
	case "exec", "discard":
		return c.endUpstreamMulti(name)
	}
	var table map[string]UpstreamCommand
	var err error
	// A command on Tercet's keys must not wait for the first contact with the upstream.
	if c.s.upstream.known.Load() != nil || spec == nil || c.sideOf(spec, name, args, UpstreamCommand{}, false) != sideLog || len(c.keyUses) == 0 {
		table, err = c.s.upstreamCommands()
	}
	if err != nil && spec == nil {
		c.up.Unreachable(err)
		return true
	}
	known, isKnown := lookUp(table, name, args)
	where := c.sideOf(spec, name, args, known, isKnown)
	if (c.up.Watching() && where == sideLog || len(c.watches) > 0 && where == sideUpstream) &&
		(name == "watch" || c.upMulti == multiOpen) {
		where = sideBoth
	}
	switch where {
	case sideLog:
		if c.upMulti == multiUpstream {
			c.refuseInMulti("ERR this transaction runs on the upstream, and the command uses keys stored in Tercet: use two transactions")
			return true
		}
		if c.upMulti == multiOpen {
			c.decideMulti(multiLog)
		}
		return false
	case sideBoth:
		what := "the keys of this command"
		if c.upMulti != multiNone || name == "watch" {
			what = "the keys of this command and the watched keys"
		}
		c.refuseInMulti("ERR " + what + " are on two servers: those that match " + strings.Join(c.s.opts.UpstreamKeep, " ") +
			" are in Tercet, others on the upstream; use one command for each server")
		return true
	case sideNone:
		c.refuseInMulti("ERR '" + name + "' runs on the upstream only, and keys that match " + strings.Join(c.s.opts.UpstreamKeep, " ") +
			" are in Tercet: use keys that match none of these")
		return true
	}
	if c.upMulti == multiLog {
		c.refuseInMulti("ERR this transaction runs in Tercet, and the command belongs to the upstream: use two transactions")
		return true
	}
	if text := c.upstreamPermission(spec, name, args); text != "" {
		c.refuseInMulti(text)
		return true
	}
	slot := -1
	if c.s.proxy.Clustered() && len(c.keyUses) > 0 && c.keyUses[0].Index < len(args) {
		slot = keySlot(args[c.keyUses[0].Index])
	}
	switch name {
	case "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe":
		if c.upMulti != multiNone {
			c.refuseInMulti("ERR Command not allowed inside a transaction")
			return true
		}
		c.settle() // pub/sub messages must not overtake earlier replies
		if err != nil {
			c.up.Unreachable(err)
		} else {
			c.up.Subscribe(name, args, slot)
		}
		return true
	}
	if !c.w.V3 && c.up.Subscribed() {
		c.refuseInMulti(render.SubscribedOnly(name))
		return true
	}
	c.upWrote = c.upWrote || known.Writes
	waits := known.Waits && c.upMulti == multiNone && (name != "xread" && name != "xreadgroup" || indexAfter(args, "block", 1) > 0)
	c.upWaits = waits || c.upWaits && c.replies.InFlight()
	if c.upMulti == multiOpen {
		c.decideMulti(multiUpstream)
	}
	if c.upMulti == multiUpstream {
		c.queueUpstream(args, known, isKnown, slot)
		return true
	}
	switch {
	case err != nil:
		c.up.Unreachable(err)
	case name == "watch":
		c.up.Watch(args, slot)
	case (name == "wait" || name == "waitaof") && !c.s.proxy.Clustered():
		c.up.Wait(args)
	case slot < 0 && c.s.proxy.Clustered():
		c.up.SendKeyless(name, args, known.Everywhere, known.Fold)
	case known.Sessionless && c.mayShare():
		c.up.Share(c.r.Raw())
	default:
		c.up.Send(args, slot, c.trackUpstream(args, known))
	}
	return true
}

// trackUpstream returns the invalidation to send after the reply to a tracked read, or nil.
func (c *conn) trackUpstream(args [][]byte, known UpstreamCommand) []byte {
	if !c.tracking.tracked() || !known.ReadOnly {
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

// refuseTracking returns the error for CLIENT TRACKING options that cannot work with an upstream, or "". BCAST cannot see changes to
// upstream keys. REDIRECT cannot work because channels belong to the upstream, and the invalidation could arrive before the read's reply.
func (c *conn) refuseTracking(t *tracking) string {
	switch {
	case c.s.opts.Upstream == nil:
		return ""
	case t.bcast && (len(t.prefixes) == 0 || slices.ContainsFunc(t.prefixes, func(p string) bool { return !c.s.isLocalPrefix(p) })):
		return "ERR with --upstream, BCAST covers only keys stored in Tercet: give a PREFIX whose keys all match " + strings.Join(c.s.opts.UpstreamKeep, " ")
	case t.redirect != 0:
		return "ERR with --upstream, invalidations cannot be redirected: use RESP3 (HELLO 3)"
	}
	return ""
}

// isLocalPrefix reports whether all keys with this prefix are stored in Tercet.
func (s *Server) isLocalPrefix(prefix string) bool {
	return slices.ContainsFunc(s.opts.UpstreamKeep, func(p string) bool {
		return strings.HasSuffix(p, "*") && !strings.HasSuffix(p, `\*`) && acl.Match(p, prefix)
	})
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
	_, known := command.AnyID(name + "|" + lower(word))
	return known
}

// lookUp finds a command, or the subcommand that args name, in the upstream's table.
func lookUp(table map[string]UpstreamCommand, name string, args [][]byte) (UpstreamCommand, bool) {
	known, ok := table[name]
	if ok && len(known.Keys) == 0 && len(args) > 1 && len(args[1]) <= 32 {
		if sub, ok := table[name+"|"+lower(args[1])]; ok {
			return sub, true
		}
	}
	return known, ok
}

// plainCommand describes a command that needs no connection state, for the fast path over a shared upstream connection.
type plainCommand struct {
	UpstreamCommand
	id   command.ID
	spec *command.Spec
}

func plainCommands(table map[string]UpstreamCommand) *map[string]*plainCommand {
	plain := make(map[string]*plainCommand)
	for name, u := range table {
		if id, ok := command.AnyID(name); ok && u.Sessionless {
			plain[name] = &plainCommand{u, id, command.Lookup(name)}
		}
	}
	return &plain
}

// sharePlain is the fast path for typical cache commands. If a command needs no connection state, passes the ACL check and has only keys of
// the upstream server, sharePlain forwards it over a shared connection and returns true.
func (c *conn) sharePlain(args [][]byte) bool {
	plain := c.s.upstream.plain.Load()
	if plain == nil || c.upMulti != multiNone || c.multi != nil || !c.authenticated || c.usersRev != c.s.usersRev.Load() || !c.mayShare() {
		return false
	}
	var low [24]byte
	if len(args[0]) > len(low) {
		return false
	}
	for i, b := range args[0] {
		if b >= 'A' && b <= 'Z' {
			b += 'a' - 'A'
		}
		low[i] = b
	}
	known := (*plain)[string(low[:len(args[0])])]
	if known == nil {
		return false
	}
	c.keyUses = known.keys(c.keyUses[:0], args)
	for _, u := range c.keyUses {
		if c.s.isLocalKey(args[u.Index]) {
			return false
		}
	}
	if verdict, _ := c.user.Check(&acl.Access{Command: known.id, Args: args, Keys: c.keyUses}); verdict != acl.Allowed {
		return false
	}
	c.desc.lastCommand.Store(known.spec)
	c.upWrote = c.upWrote || known.Writes
	c.up.Share(c.r.Raw())
	return true
}

// mayShare reports whether the current command, which needs no connection state, can be forwarded over an upstream connection that clients
// share.
func (c *conn) mayShare() bool {
	if c.replies.Muted() || c.tracking.on && !c.tracking.bcast { // CLIENT REPLY and tracking must suppress or add to individual replies
		return false
	}
	return c.up.MayShare(c.r.Raw())
}
