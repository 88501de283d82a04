package compat

import (
	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/commands/command"
)

// permission checks a command against the client's ACL rules and returns the error, or "".
func (c *conn) permission(spec *command.Spec, args [][]byte) string {
	c.keyUses = spec.Keys(c.keyUses[:0], args)
	verdict, object := c.s.policy.Check(c.user, spec, args, c.keyUses)
	if verdict == acl.Allowed {
		return ""
	}
	return c.deny(spec.Name, verdict, object)
}

// deny records an ACL denial in the metrics and in ACL LOG, and returns the NOPERM error reply.
func (c *conn) deny(name string, verdict acl.Verdict, object string) string {
	c.s.metrics.refused.WithLabelValues("permission").Inc()
	c.s.aclLog.add(verdict.String(), c.context(), object, c.user.Name, c)
	return permit.Denial(verdict, c.user.Name, name)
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
		c.useDefaultUser()
		return true
	}
	c.user = u
	return true
}

// currentUser implements passthrough.Conn.User.
func (c *conn) currentUser() (_ *acl.User, refusal string) {
	if rev := c.s.usersRev.Load(); rev != c.usersRev && !c.refreshUser(rev) {
		return nil, errNoAuth
	}
	return c.user, ""
}
