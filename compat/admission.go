package compat

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// admission keeps a client from acting by ACL rules that are out of date; see package access.
type admission struct {
	c *conn
	// arrived is when the client's buffered commands were read, and unconfirmed is set until the lease
	// is known to cover them and the login.
	arrived     time.Time
	unconfirmed bool
	// refusal is the reply to the rest of them once one has waited in vain.
	refusal string
	// login is set if the lease did not cover the client's login. It is read by other goroutines.
	login atomic.Pointer[unconfirmedLogin]
}

type unconfirmedLogin struct {
	at    time.Time
	valid func(*acl.User) bool
}

// arrive must be called after input has been read, and before it is checked.
func (a *admission) arrive(now time.Time) {
	a.arrived, a.unconfirmed, a.refusal = now, !a.c.s.usersLease.Use(now) || a.login.Load() != nil, ""
}

// loggedIn records a login, which valid repeats for another version of the user. A connection outlives
// a change of its password, so it must end if that change came first.
func (a *admission) loggedIn(valid func(*acl.User) bool) {
	if !a.unconfirmed || !a.c.authenticated {
		a.login.Store(nil)
		return
	}
	a.login.Store(&unconfirmedLogin{a.arrived, valid})
	if u := a.c.s.users.Get(a.c.user.Name); u == nil || u != a.c.user && !valid(u) { // a reload may have missed the record
		a.c.replies.Kill("permission")
	}
}

// loginRefuted reports whether a user that has just been loaded disproves an unconfirmed login.
func (a *admission) loginRefuted(u *acl.User) bool {
	l := a.login.Load()
	return l != nil && !a.c.s.usersLease.Covers(l.at) && !l.valid(u)
}

// revocable reports whether a user has a credential, which the default user without a password has not.
func revocable(u *acl.User) bool { return u.Name != acl.DefaultName || !isOpen(u) }

// inDoubt reports whether even a command that needs no quorum must wait for the lease.
func (a *admission) inDoubt() bool { return a.unconfirmed && revocable(a.c.user) }

// await waits for the lease, and returns the error reply if that fails.
func (a *admission) await() (refusal string) {
	if a.refusal != "" {
		return a.refusal
	}
	c := a.c
	c.passOn()
	c.replies.Flush()
	ctx, cancel := c.requestContext()
	defer cancel()
	err := c.s.usersLease.Await(ctx, a.arrived)
	if err == nil {
		a.unconfirmed = false
		a.login.Store(nil)
		return ""
	}
	if status := c.s.backend.Status(); status.Health == raft.NoQuorum {
		cause, _, _ := strings.Cut(status.Hint, "; ")
		err = errs.New(errs.NoLeader, "%s", cause)
	}
	a.refusal = render.ErrorText(err)
	return a.refusal
}

// confirm waits for the lease and checks an unconfirmed command again. If it returns false, the
// command has been rejected.
func (a *admission) confirm(spec *command.Spec, args [][]byte) bool {
	c := a.c
	if a.await() == "" {
		return !closed(c.replies.Done()) && c.stillPermitted(spec, args)
	}
	if spec.Name == "exec" && c.multi != nil {
		c.failTransaction()
		c.endTransaction()
	}
	c.replies.Fail(a.refusal)
	return false
}

// currentUser implements passthrough.Conn.User.
func (a *admission) currentUser() (_ *acl.User, refusal string) {
	c, waits := a.c, a.inDoubt()
	if waits && a.await() != "" {
		return nil, a.refusal
	}
	if rev := c.s.usersRev.Load(); waits && closed(c.replies.Done()) || rev != c.usersRev && !c.refreshUser(rev) {
		return nil, "NOAUTH Authentication required."
	}
	return c.user, ""
}

// exposes reports whether a command that has a local handler shows contents or affects other clients.
// The others set up a connection or report the node's status, which clients need during an outage.
func (a *admission) exposes(spec *command.Spec) bool {
	switch spec.Name {
	case "unsubscribe", "punsubscribe", "sunsubscribe", "config|get", "role":
		return false
	case "keys", "randomkey", "cluster|getkeysinslot", "cluster|countkeysinslot":
		return true
	}
	return !a.c.sentinelOnly && spec.Group != "sentinel" && spec.Group != "cluster" &&
		(spec.Group == "pubsub" || spec.Group == "scripting" || spec.Is(command.Admin))
}

// needsLeader reports whether a command that has a local handler must be confirmed. EVAL also decides
// that for itself.
func (a *admission) needsLeader(spec *command.Spec) bool {
	if revocable(a.c.user) && a.exposes(spec) {
		return true
	}
	switch c := a.c; spec.Name {
	case "watch", "acl|setuser", "acl|deluser":
		return true
	case "keys", "randomkey", "cluster|getkeysinslot", "cluster|countkeysinslot":
		return !c.readsStale()
	case "exec":
		return c.multi != nil && (len(c.watches) > 0 || slices.ContainsFunc(c.multi.commands, func(q queued) bool {
			return handlers[q.spec.ID].build != nil || isEval(q.spec) || a.needsLeader(q.spec)
		}))
	}
	return false
}

// confirm is admission.confirm for a blocking command, which waits in its own goroutine so that a
// disconnect is noticed. Unless ok is set, the command must end without a result. stop is closed when
// the client's wait ends.
func (g *grant) confirm(ctx context.Context, s *Server, stop <-chan struct{}) (ok bool, _ error) {
	if !s.usersLease.Covers(g.arrived) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			select {
			case <-stop:
				if s.backend.Status().Leader == "" { // otherwise even the shortest wait gets one attempt
					cancel()
				}
			case <-ctx.Done():
			}
		}()
		if err := s.usersLease.Await(ctx, g.arrived); ctx.Err() != nil {
			return false, nil
		} else if err != nil {
			return false, err
		}
	}
	if closed(g.revoked) {
		<-stop // so that the client gets the revocation, not a timeout
		return false, nil
	}
	return true, nil
}
