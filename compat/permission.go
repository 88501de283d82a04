package compat

import (
	"bytes"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/internal/limits"
)

var outboxPrefix = []byte(limits.OutboxPrefix)

// permission checks a command against the client's ACL rules and returns the error, or "".
func (c *conn) permission(spec *command.Spec, args [][]byte) string {
	verdict, object := c.verdict(spec, args)
	if verdict == acl.Allowed {
		return ""
	}
	return c.deny(spec.Name, verdict, object)
}

// deny records an ACL denial in the metrics and in ACL LOG, and returns the NOPERM error reply.
func (c *conn) deny(name string, verdict acl.Verdict, object string) string {
	c.s.metrics.refused.WithLabelValues("permission").Inc()
	c.s.aclLog.add(verdict.String(), c.context(), object, c.user.Name, c)
	return denial(verdict, c.user.Name, name)
}

// verdict says whether the client's user may run a command and, if not, names the command, key or channel that is denied.
func (c *conn) verdict(spec *command.Spec, args [][]byte) (acl.Verdict, string) {
	c.keyUses = spec.Keys(c.keyUses[:0], args)
	return c.s.verdict(c.user, spec, args, c.keyUses)
}

func (s *Server) verdict(u *acl.User, spec *command.Spec, args [][]byte, keys []command.KeyUse) (acl.Verdict, string) {
	a := acl.Access{Command: spec.ID, Args: args, Keys: keys}
	nameChannels(&a, spec.Name)
	verdict, object := u.Check(&a)
	if call := handlers[spec.ID].call; verdict == acl.Allowed && call != nil && call.ReadsAnyKey(args) && !u.AllKeys() {
		verdict, object = acl.DeniedKey, 1
	}
	for _, key := range a.Keys {
		// Deny every user the outbox streams, which buffer messages for another region while that region is down.
		if verdict == acl.Allowed && s.opts.ReserveOutboxes && bytes.HasPrefix(args[key.Index], outboxPrefix) {
			verdict, object = acl.DeniedKey, key.Index
		}
	}
	if verdict == acl.Allowed || verdict == acl.DeniedCommand {
		return verdict, spec.Name
	}
	return verdict, string(args[object])
}

// nameChannels records in a which arguments of a command are pub/sub channels, for the ACL check.
func nameChannels(a *acl.Access, name string) {
	switch name {
	case "subscribe", "ssubscribe":
		a.ChannelsFrom, a.ChannelsTo = 1, len(a.Args)
	case "psubscribe":
		a.ChannelsFrom, a.ChannelsTo, a.Literal = 1, len(a.Args), true
	case "publish", "spublish":
		a.ChannelsFrom, a.ChannelsTo = 1, min(2, len(a.Args))
	}
	if name == "ssubscribe" || name == "spublish" {
		a.Keys = nil // the shard channel determines the slot but is not a key
	}
}

func denial(v acl.Verdict, user, name string) string {
	switch v {
	case acl.DeniedKey:
		return "NOPERM No permissions to access a key"
	case acl.DeniedChannel:
		return "NOPERM No permissions to access a channel"
	}
	return "NOPERM User " + user + " has no permissions to run the '" + name + "' command"
}

func (c *conn) context() string {
	if c.multi != nil {
		return "multi"
	}
	return "toplevel"
}

// refreshUser reloads the client's user after a change to the users. If it was deleted, the client is disconnected.
func (c *conn) refreshUser(rev uint64) bool {
	c.usersRev = rev
	u := c.s.users.Get(c.user.Name)
	if u == nil {
		c.replies.Kill("user deleted")
		return false
	}
	if !c.authenticated && u.Name == acl.DefaultName {
		c.setUser(u, u.Enabled && u.NoPassword)
		return true
	}
	c.user = u
	return true
}
