package compat

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
)

// admission keeps a client from reaching the leader by ACL rules that are out of date; see package access.
type admission struct {
	c *conn
	// arrived is when the client's buffered commands were read, and unconfirmed is set until the lease
	// is known to cover them and the login.
	arrived     time.Time
	unconfirmed bool
	// outdated is set as well if the lease does not even cover stale reads.
	outdated bool
	// refusal is the reply to the rest of them once one has waited in vain.
	refusal string
	// login is set if the lease did not cover the client's login. It is read by other goroutines.
	login atomic.Pointer[unconfirmedLogin]
	// neededLeader is set by the first command that this node cannot serve alone. It is read by other goroutines.
	neededLeader atomic.Bool
	// askedRole is set by ROLE, with which a Sentinel client verifies the master's address.
	askedRole bool
}

type unconfirmedLogin struct {
	at    time.Time
	valid func(*acl.User) bool
}

// arrive must be called after input has been read, and before it is checked.
func (a *admission) arrive(now time.Time) {
	a.arrived, a.unconfirmed, a.refusal = now, !a.c.s.usersLease.Use(now) || a.login.Load() != nil, ""
	a.outdated = a.unconfirmed && !a.c.s.usersLease.CoversPayloads(now)
}

// allowsStaleReads reports whether the client may read this node's replica. One that needs no credential always may.
func (a *admission) allowsStaleReads() bool {
	return !a.outdated || a.c.user.Name == acl.DefaultName && a.c.user.NoPassword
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

// admit must precede a command. If the command goes through the leader and the lease does not cover
// it, admit waits and checks it again. False means that it has been rejected.
func (a *admission) admit(spec *command.Spec, args [][]byte) bool {
	if !a.neededLeader.Load() && !a.alone(spec) {
		a.neededLeader.Store(true)
	}
	if a.askedRole && a.c.s.sentinel.Isolated() && !a.alone(spec) {
		// The client may time out before the command fails, and Ruby's then reconnects without asking Sentinel.
		a.c.replies.Kill(noQuorum)
		return false
	}
	return !a.unconfirmed || a.alone(spec) || a.confirm(spec, args)
}

// alone reports whether this node serves a command without the leader. A transaction needs what its
// commands do, and has no stale reads.
func (a *admission) alone(spec *command.Spec) bool {
	c := a.c
	if spec.Name != "exec" {
		return handlers[spec.ID].needs.For(c.readsStale()).Alone()
	}
	return c.multi == nil || len(c.watches.list) == 0 && !slices.ContainsFunc(c.multi.commands, func(q queued) bool {
		return handlers[q.spec.ID].build != nil || !a.alone(q.spec)
	})
}

// await waits for the lease, and returns the error reply if that fails.
func (a *admission) await() (refusal string) {
	c := a.c
	c.beforeSlowWork()
	if a.refusal != "" {
		return a.refusal
	}
	c.replies.Flush()
	ctx, cancel := c.requestContext()
	defer cancel()
	err := c.s.usersLease.Await(ctx, a.arrived)
	if err == nil {
		a.unconfirmed, a.outdated = false, false
		a.login.Store(nil)
		return ""
	}
	a.refusal = render.ErrorText(cmp.Or(lostQuorum(c.s.backend), err))
	return a.refusal
}

// confirm waits for the lease and checks a command again.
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
