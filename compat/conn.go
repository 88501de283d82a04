package compat

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/monitor"
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/limits"
)

// conn is one client. Two goroutines serve it: the reader takes commands and carries them out or submits them, the writer
// sends replies. Between them lies the queue of replies, in the order of the commands: a reply goes out when it and all
// before it are there, whoever completes it.
//
// Fields without a note belong to the reader.
type conn struct {
	s     *Server
	nc    net.Conn
	id    uint64
	since time.Time
	r     *resp.Reader

	// w takes the reply of the command in hand.
	w resp.Buffer
	// user is who the client is; authenticated is set once it has said so, or need not.
	user          *acl.User
	authenticated bool
	usersRev      uint64
	db            uint8
	multi         *transaction
	watches       []engine.Watch
	readOnly      bool
	asking        bool
	tracking      tracking
	subs          *subscriber
	monitor       *monitor.Session
	// skipReply and noReply are CLIENT REPLY's.
	skipReply, noReply bool
	capaStale          bool
	// held is what the large entries of the reply in hand take of the budget for them.
	held int64
	// inExec is set while a local command is run as part of a transaction.
	inExec      bool
	hasDeadline bool
	add         engine.StreamAdd
	runs        commandRun
	scripts     scriptPipeline
	// reading is set once a read of entries was submitted, until everything under way has its outcome.
	reading bool
	// getting is set once a GET was submitted, until a write that removes values has waited for it (beforeRemoval).
	getting bool
	// speculation answers the reads of a handler that a script calls.
	speculation *engine.Speculation
	keyUses     []command.KeyUse
	// writes counts the writes submitted, for reads that have to be repeated (askLater).
	writes atomic.Uint64

	desc description
	// names is how many bytes the names of each kind take that the client has the server remember.
	names [nameKinds]int
	// changesUsers is set while the client changes users: it hears the reply even if it is not one any more.
	changesUsers atomic.Bool

	// up is the client's side of the upstream, nil without one.
	up *proxy.Client
	// upWrote is set once the client has sent something there that may write.
	upWrote bool
	// upMulti says where an open transaction runs, upQueue what is in it, upDirty that a command of it was refused.
	upMulti multiSide
	upQueue upstreamQueue
	upDirty bool
	// upWaits is set while a command that went to the upstream may wait there.
	upWaits bool

	// lastZones is how many zones held the last write when it was acknowledged; wrote is set once there was one.
	lastZones atomic.Int32
	wrote     atomic.Bool

	mu      sync.Mutex
	changed sync.Cond
	// waiting is set while anybody waits for changed.
	waiting bool
	// out are replies to be written, spare the buffer that takes turns with it; writing is how much is being written.
	out     resp.Buffer
	spare   []byte
	writing int
	// behind is how much replies hold that are there before their turn; taken is what all of this took from the budget.
	behind int
	taken  share
	// large is how much of all this belongs to replies above largeBytes.
	large int
	queue []*slot
	head  int
	// pending counts the submitted commands without outcome, with their bytes.
	pending, pendingBytes int
	// upDue are the commands to which the upstream owes a reply over a connection that clients share, upWhole is how large a reply of its is that is
	// given out although it is above the limit.
	upDue, upWhole int
	// blocked is set while the client waits in a blocking read: sending on it ends the wait.
	blocked chan unblock
	// grant is set while a blocking command runs. Only the reader changes it.
	grant     *grant
	finishing bool
	dead      bool
	reason    string
	// answering is set by the reader while it answers a read under tracking. late are the keys whose invalidations wait for the reply,
	// lateAll says that it is all keys.
	answering bool
	late      []string
	lateAll   bool

	wake chan struct{}
	// delayed wakes the writer for replies that the reader has made while it goes on with a pipeline.
	delayed delayedFlush
	// writeUntil is the deadline of writes; the writer's own.
	writeUntil time.Time
	done       chan struct{} // closed by kill
	readEnd    chan struct{} // closed when the reader has ended
}

// unblock says how a blocked read is ended from outside.
type unblock struct{ withError bool }

// outFree is the output that a connection may hold without asking the budget.
const outFree = 16 << 10

func newConn(s *Server, nc net.Conn) *conn {
	c := &conn{s: s, nc: nc, since: time.Now(), wake: make(chan struct{}, 1), done: make(chan struct{}), readEnd: make(chan struct{})}
	c.changed.L = &c.mu
	var input share
	c.r = resp.NewReader(counted{nc, &s.counts}, func(n int) bool { return input.resize(s, input.bytes+n, true) })
	c.w.OnError, c.out.OnError = s.counts.errors.add, s.counts.errors.add
	c.desc.lastAt.Store(c.since.UnixNano())
	return c
}

// serve reads commands until the connection ends.
func (c *conn) serve() {
	defer func() {
		c.leave()
		close(c.readEnd)
		c.delayed.cancel()
		c.flush()
	}()
	if !c.begin() {
		return
	}
	for {
		args, err := c.r.Buffer()
		if err == nil && args == nil {
			c.delayed.cancel()
			c.flush()
			c.passOn()
			if !c.beforeRead() {
				return
			}
			if err = c.r.Fill(); err == nil {
				c.desc.lastAt.Store(time.Now().UnixNano())
				continue
			}
		}
		if err != nil {
			c.ended(err)
			return
		}
		c.delayed.start(c)
		c.dispatch(args)
		if c.isEnding() {
			return
		}
	}
}

// begin makes the client the default user if that one needs no password, or who its certificate says.
// It reports false when the connection has ended before that was known.
func (c *conn) begin() bool {
	c.usersRev = c.s.usersRev.Load()
	c.setUser(c.s.users.Default(), false)
	c.authenticated = c.user.Enabled && c.user.NoPassword
	c.limits()
	secured, ok := c.nc.(*tls.Conn)
	if !ok || !c.s.opts.CertificateUsers {
		return true
	}
	ctx, cancel := c.s.untilClosing(c.s.limits.LoginTimeout)
	defer cancel()
	if err := secured.HandshakeContext(ctx); err != nil {
		c.kill("login")
		return false
	}
	state := secured.ConnectionState()
	if len(state.VerifiedChains) == 0 {
		return true
	}
	name := state.PeerCertificates[0].Subject.CommonName
	u := c.s.users.Get(name)
	if u == nil && c.s.freshUsers() {
		u = c.s.users.Get(name) // another node may have set the user a moment ago
	}
	if u == nil || !u.Enabled {
		c.s.log.Debug("the client certificate does not name an enabled user", "client", c.nc.RemoteAddr(), "name", name)
		return true
	}
	c.setUser(u, true)
	return true
}

// setUser makes u the client's user.
func (c *conn) setUser(u *acl.User, authenticated bool) {
	c.user, c.authenticated = u, authenticated
	c.desc.setUser(u.Name)
	c.limits()
}

func (c *conn) limits() {
	if c.authenticated {
		c.r.SetLimits(resp.Limits{Args: limits.CommandArgumentsMax, Bulk: limits.TransactionBytesMax, Command: limits.TransactionBytesMax})
	} else {
		c.r.SetLimits(resp.BeforeAuthentication)
	}
}

// beforeRead sets the deadline of the next read. It reports false when the connection is ending.
func (c *conn) beforeRead() bool {
	l := &c.s.limits
	var deadline time.Time
	_, isTLS := c.nc.(*tls.Conn)
	switch {
	case c.r.Buffered() > 0:
		deadline = time.Now().Add(l.CommandTimeout)
	case !c.authenticated, isTLS && !c.nc.(*tls.Conn).ConnectionState().HandshakeComplete:
		deadline = c.since.Add(l.LoginTimeout)
	case l.IdleTimeout > 0 && c.subs == nil && c.monitor == nil:
		deadline = time.Now().Add(l.IdleTimeout)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.finishing || c.dead {
		return false
	}
	if !deadline.IsZero() || c.hasDeadline {
		c.nc.SetReadDeadline(deadline)
		c.hasDeadline = !deadline.IsZero()
	}
	return true
}

// ended handles the end of input.
func (c *conn) ended(err error) {
	if p, ok := errors.AsType[*resp.ProtocolError](err); ok {
		c.s.log.Debug("protocol error", "client", c.nc.RemoteAddr(), "error", p.Text)
		c.w.Error("ERR " + p.Text)
		c.emit()
		c.finish("protocol")
		return
	}
	switch {
	case errors.Is(err, resp.ErrMemory):
		c.finish("memory")
	case errors.Is(err, os.ErrDeadlineExceeded):
		switch {
		case c.isEnding():
		case c.r.Buffered() > 0:
			c.finish("stalled")
		case !c.authenticated:
			c.finish("login")
		default:
			c.finish("idle")
		}
	case errors.Is(err, io.EOF):
		// What was sent before is carried out and answered.
		c.finish("")
	default:
		c.kill("")
	}
}

// leave gives back what the reader holds.
func (c *conn) leave() {
	c.sendRun()
	c.unsubscribeAll()
	c.endMonitor()
	c.dropQueued()
	c.endTracking()
	c.unwatch()
	if c.up != nil {
		c.dropUpstreamMulti()
		c.up.Close(c.upWaits)
	}
	c.r.Release()
}

// isEnding reports whether no further command is to be carried out.
func (c *conn) isEnding() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.finishing || c.dead
}

// finish lets the replies that are due go out and closes the connection then. reason is counted unless empty.
func (c *conn) finish(reason string) {
	c.mu.Lock()
	if !c.finishing && !c.dead {
		c.finishing, c.reason = true, reason
		if reason != "" {
			c.s.metrics.closed.WithLabelValues(reason).Inc()
		}
		c.nc.SetReadDeadline(time.Unix(1, 0))
	}
	c.mu.Unlock()
	c.flush()
}

// kill closes the connection at once.
func (c *conn) kill(reason string) {
	c.mu.Lock()
	c.killLocked(reason)
	c.mu.Unlock()
}

func (c *conn) killLocked(reason string) {
	if c.dead {
		return
	}
	c.dead = true
	if reason != "" && !c.finishing {
		c.s.metrics.closed.WithLabelValues(reason).Inc()
	}
	c.nc.Close()
	close(c.done)
	c.changed.Broadcast()
	c.flush() // ends the writer
}
