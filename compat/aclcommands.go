package compat

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
)

// ACL LOG keeps aclLogMax entries. Identical denials within aclLogMerge are merged into one.
const (
	aclLogMax   = 128
	aclLogMerge = 60 * time.Second
)

// aclLog holds recent denials, newest first.
type aclLog struct {
	mu      sync.Mutex
	next    int64
	entries []*aclEntry
}

type aclEntry struct {
	id                                    int64
	count                                 int
	reason, context, object, user, client string
	created, updated                      time.Time
}

func (l *aclLog) add(reason, context, object, user string, c *conn) {
	object, user = object[:min(len(object), 256)], user[:min(len(user), 256)]
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, e := range l.entries {
		if e.reason == reason && e.context == context && e.object == object && e.user == user && now.Sub(e.created) < aclLogMerge {
			e.count++
			e.updated = now
			copy(l.entries[1:i+1], l.entries[:i])
			l.entries[0] = e
			return
		}
	}
	e := &aclEntry{id: l.next, count: 1, reason: reason, context: context, object: object, user: user, client: c.line(), created: now, updated: now}
	l.next++
	l.entries = slices.Insert(l.entries[:min(len(l.entries), aclLogMax-1)], 0, e)
}

func cmdACLLog(c *conn, a [][]byte) {
	l := &c.s.aclLog
	limit := int64(10)
	if len(a) == 3 {
		if is(a[2], "reset") {
			l.mu.Lock()
			l.entries = nil
			l.mu.Unlock()
			c.w.OK()
			return
		}
		n, ok := c.integer(a[2])
		if !ok {
			return
		}
		limit = max(n, 0)
	} else if len(a) > 3 {
		c.w.Error(render.SubcommandSyntax(a))
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	n := min(int(min(limit, aclLogMax)), len(l.entries))
	c.w.Array(n)
	now := time.Now()
	for _, e := range l.entries[:n] {
		render.Map(&c.w,
			"count", e.count,
			"reason", e.reason,
			"context", e.context,
			"object", e.object,
			"username", e.user,
			"age-seconds", now.Sub(e.created).Seconds(),
			"client-info", e.client,
			"entry-id", e.id,
			"timestamp-created", e.created.UnixMilli(),
			"timestamp-last-updated", e.updated.UnixMilli())
	}
}

func cmdACLWhoami(c *conn, _ [][]byte) { c.w.String(c.user.Name) }

func cmdACLUsers(c *conn, _ [][]byte) {
	users := c.s.users.All()
	c.w.Array(len(users))
	for _, u := range users {
		c.w.String(u.Name)
	}
}

func cmdACLList(c *conn, _ [][]byte) {
	users := c.s.users.All()
	c.w.Array(len(users))
	for _, u := range users {
		c.w.String("user " + u.Name + " " + u.Rules())
	}
}

func cmdACLGetUser(c *conn, a [][]byte) {
	u := c.s.users.Get(string(a[2]))
	w := &c.w
	if u == nil {
		w.Null()
		return
	}
	own, selectors := u.Permissions()
	render.Map(w,
		"flags", func() { render.StringSet(w, u.Flags()) },
		"passwords", u.Passwords(),
		"commands", own.Commands,
		"keys", own.Keys,
		"channels", own.Channels,
		"selectors", func() {
			w.Array(len(selectors))
			for _, s := range selectors {
				render.Map(w, "commands", s.Commands, "keys", s.Keys, "channels", s.Channels)
			}
		})
}

// requestContext returns a context that times out after Limits.RequestTimeout.
func (c *conn) requestContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), c.s.limits.RequestTimeout)
}

// validUser reports whether a user may have that name.
func validUser(name string) bool { return acl.ValidName(name) && len(name) <= 1024 }

// validRule reports whether an ACL rule can be stored in a space-separated list. Password rules may contain spaces because only the hash is
// stored, and selector rules in parentheses because they are split at spaces.
func validRule(rule string) bool {
	return !acl.HasBlanks(rule) || strings.HasPrefix(rule, ">") || strings.HasPrefix(rule, "<") || strings.HasPrefix(rule, "(")
}

// changingUsers runs change, which modifies ACL users. If that deletes the client's own user or revokes a channel it is subscribed to, the
// client is disconnected after the reply.
func (c *conn) changingUsers(change func()) {
	c.changesUsers.Store(true)
	change()
	c.changesUsers.Store(false)
	switch u := c.s.users.Get(c.user.Name); {
	case u == nil:
		c.replies.Finish("user deleted")
	case c.subs != nil && !c.subs.allowedFor(u):
		c.replies.Finish("permission")
	}
}

func cmdACLSetUser(c *conn, a [][]byte) {
	name := string(a[2])
	if !validUser(name) {
		c.w.Error("ERR Usernames can't contain spaces or null characters")
		return
	}
	rules := argv.Strings(a[3:])
	for _, rule := range rules {
		if !validRule(rule) {
			c.w.Error("ERR Error in ACL SETUSER modifier '" + rule + "': Syntax error")
			return
		}
	}
	if c.s.opts.UsersFrom != "" {
		c.w.Error(c.s.errUsersFile())
		return
	}
	ctx, cancel := c.requestContext()
	defer cancel()
	var err error
	c.changingUsers(func() {
		_, err = changeUser(ctx, c.s.backend, name, func(stored func() (*acl.User, error)) (*acl.User, error) {
			if len(rules) > 0 && command.Lower(rules[0]) == "reset" {
				return acl.NewUser(name).Set(rules...)
			}
			u, err := stored()
			if err != nil {
				return nil, err
			}
			return u.Set(rules...)
		})
		if err == nil {
			err = c.s.enforceUsers(ctx)
		}
	})
	if err != nil {
		c.w.Error(render.ErrorText(err))
		return
	}
	c.logAudit("acl|setuser", strconv.Quote(name)) // omit the rules, which may contain passwords
	c.w.OK()
}

func cmdACLDelUser(c *conn, a [][]byte) {
	for _, name := range a[2:] {
		if string(name) == acl.DefaultName {
			c.w.Error("ERR The 'default' user cannot be removed")
			return
		}
	}
	if c.s.opts.UsersFrom != "" {
		c.w.Error(c.s.errUsersFile())
		return
	}
	c.changingUsers(func() {
		var n int64
		var err error
		for i := 2; i < len(a) && err == nil; i++ {
			ctx, cancel := c.requestContext()
			var gone bool
			gone, err = deleteUser(ctx, c.s.backend, string(a[i]))
			cancel()
			if gone {
				n++
				c.logAudit("acl|deluser", strconv.Quote(string(a[i])))
			}
		}
		if n > 0 {
			ctx, cancel := c.requestContext()
			defer cancel()
			announceUsers(ctx, c.s.backend, true)
			err = cmp.Or(err, c.s.enforceUsers(ctx))
		}
		if err != nil {
			c.w.Error(render.ErrorText(err))
			return
		}
		c.w.Int(n)
	})
}

func cmdACLCat(c *conn, a [][]byte) {
	if len(a) > 3 {
		c.w.Error(render.SubcommandSyntax(a))
		return
	}
	if len(a) == 2 {
		render.Strings(&c.w, command.Categories())
		return
	}
	ids, ok := command.InCategory(lower(a[2]))
	if !ok {
		c.w.Error("ERR Unknown category '" + string(a[2]) + "'")
		return
	}
	c.w.Array(len(ids))
	for _, id := range ids {
		c.w.String(command.Name(id))
	}
}

func cmdACLGenPass(c *conn, a [][]byte) {
	bits := int64(256)
	if len(a) == 3 {
		n, ok := resp.ParseInt(a[2])
		if !ok || n < 1 || n > 4096 {
			c.w.Error("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096")
			return
		}
		bits = n
	} else if len(a) > 3 {
		c.w.Error(render.SubcommandSyntax(a))
		return
	}
	digits := int(bits+3) / 4
	c.w.String(randomHex((digits + 1) / 2)[:digits])
}

func cmdACLLoad(c *conn, _ [][]byte) {
	if c.s.opts.UsersFrom == "" {
		c.w.Error("ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.")
		return
	}
	users, err := LoadUsersFile(c.s.opts.UsersFrom)
	if err != nil {
		c.w.Error("ERR " + err.Error())
		return
	}
	c.changingUsers(func() {
		c.s.usersFile.Lock()
		defer c.s.usersFile.Unlock()
		c.s.setUsers(users)
	})
	ctx, cancel := c.requestContext()
	defer cancel()
	c.s.awaitRevoked(ctx)
	c.logAudit("acl|load", strconv.Quote(c.s.opts.UsersFrom))
	c.w.OK()
}

func cmdACLSave(c *conn, _ [][]byte) {
	if c.s.opts.UsersFrom != "" {
		c.w.Error(c.s.errUsersFile())
		return
	}
	// ACL SAVE has nothing to do: users are replicated and durable as soon as they are set.
	c.w.OK()
}

func cmdACLDryRun(c *conn, a [][]byte) {
	u := c.s.users.Get(string(a[2]))
	if u == nil {
		c.w.Error("ERR User '" + string(a[2]) + "' not found")
		return
	}
	spec, bad := command.Find(a[3:])
	if spec == nil || bad {
		c.w.Error("ERR Command '" + string(a[3]) + "' not found")
		return
	}
	if !spec.Arguments(len(a) - 3) {
		c.w.Error(wrongArguments(spec))
		return
	}
	access := acl.Access{Command: spec.ID, Args: a[3:], Keys: spec.Keys(nil, a[3:])}
	permit.NameChannels(&access, spec.Name)
	v, object := u.Check(&access)
	switch v {
	case acl.Allowed:
		c.w.OK()
	case acl.DeniedCommand:
		c.w.String("User " + u.Name + " has no permissions to run the '" + spec.Name + "' command")
	default:
		c.w.String("User " + u.Name + " has no permissions to access the '" + string(a[3+object]) + "' " + v.String())
	}
}
