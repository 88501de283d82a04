package compat

import (
	"context"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
)

// grant tracks a running blocking command, so that an ACL change which forbids the command can end its wait.
type grant struct {
	spec *command.Spec
	// args is a copy of the blocking command, because reading ahead moves the buffer that it arrived in.
	args    [][]byte
	arrived time.Time
	// revoked is closed when an ACL change forbids the command. verdict and object then name the denied command, key or channel.
	revoked chan struct{}
	verdict acl.Verdict
	object  string
	// released is closed when the blocking command has finished.
	released chan struct{}
	// noWait is set if the node has no memory for a wait. The command then times out at once, with this error.
	noWait *errs.Error
}

func (g *grant) refusesWait() bool { return g != nil && g.noWait != nil }

// runBlocking calls run to execute a blocking command. It registers the command, so that an ACL change that forbids it ends the wait.
func (c *conn) runBlocking(spec *command.Spec, args [][]byte, op *operation.Op, run func(*operation.Op)) {
	var noWait *errs.Error
	if len(args) > budget.FewNames { // so that usual commands do not list their keys
		names := len(argv.Keys(spec, args))
		if err := budget.RoomForNames(names); err != nil {
			c.replies.Fail(render.ErrorText(err))
			return
		}
		noWait = budget.RefuseNames(names)
	}
	g := &grant{spec: spec, args: cloneArgs(args), arrived: c.admission.arrived, revoked: make(chan struct{}), released: make(chan struct{})}
	if noWait != nil {
		g.noWait, op.Block = noWait, time.Millisecond
	}
	c.mu.Lock()
	c.grant = g
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		c.grant = nil
		c.mu.Unlock()
		close(g.released)
	}()
	// An ACL change since the permission check may have missed this blocking command, so check again.
	if c.stillPermitted(spec, args) {
		run(op)
	}
}

// stillPermitted checks a command again if the users have changed, and rejects it if it is now forbidden.
func (c *conn) stillPermitted(spec *command.Spec, args [][]byte) bool {
	rev := c.s.usersRev.Load()
	if rev == c.usersRev {
		return true
	}
	if !c.refreshUser(rev) {
		return false
	}
	text := c.permission(spec, args)
	if text != "" {
		c.reject(spec, text)
	}
	return text == ""
}

// revoke ends the client's blocking command unless u, which is nil for a deleted user, may run it.
func (c *conn) revoke(u *acl.User) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.grant
	if g == nil || closed(g.revoked) {
		return
	}
	g.verdict, g.object = acl.DeniedCommand, g.spec.Name
	if u != nil {
		g.verdict, g.object = c.s.policy.Check(u, g.spec, g.args, g.spec.Keys(nil, g.args))
	}
	if g.verdict != acl.Allowed {
		close(g.revoked)
	}
}

// awaitRevoked waits until this node's revoked blocking commands have ended.
func (s *Server) awaitRevoked(ctx context.Context) {
	for _, c := range s.clients.list() {
		c.mu.Lock()
		g := c.grant
		c.mu.Unlock()
		if g != nil && closed(g.revoked) {
			select {
			case <-g.released:
			case <-ctx.Done():
				return
			}
		}
	}
}

// exceedsUpstream reports whether the client waits on the upstream for something that u may not have.
func (c *conn) exceedsUpstream(u *acl.User) bool {
	c.mu.Lock()
	upstream := c.upstream
	c.mu.Unlock()
	return upstream != nil && upstream.Exceeds(u)
}
