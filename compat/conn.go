package compat

import (
	"context"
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
	"tercet.dev/tercet/compat/internal/cmdstats"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/monitor"
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/limits"
)

// conn is a client connection, served by two goroutines. The reader parses commands and runs or submits them, and the writer sends replies.
// They share a queue of replies in command order. Any goroutine may complete a reply, which is sent once all earlier ones are complete.
//
// The fields above mu are used only by the reader goroutine, unless they are atomic or noted otherwise.
type conn struct {
	s     *Server
	nc    net.Conn
	id    uint64
	since time.Time
	r     *resp.Reader
	// sentinelOnly is set for a client of the Sentinel port, and never changes.
	sentinelOnly bool

	// w is the buffer into which the current command's handler writes its reply.
	w resp.Buffer
	// user is the client's ACL user. authenticated is set after a login, or if none is required.
	user          *acl.User
	authenticated bool
	usersRev      uint64
	db            uint8
	multi         *transaction
	watches       []engine.Watch
	readOnly      bool
	tracking      tracking
	subs          *subscriber
	monitor       *monitor.Session
	// skipReply and noReply are set by CLIENT REPLY.
	skipReply, noReply bool
	capaStale          bool
	// held is how many bytes the current reply has reserved in the memory budget for large replies.
	held int64
	// memory is safe for concurrent use.
	memory *memory.Client
	// stats counts the running command.
	stats *cmdstats.Command
	// inExec is set while EXEC runs a queued command that does not go through the engine, such as PING.
	inExec      bool
	hasDeadline bool
	streams     streamcmd.Parser
	runs        commandRun
	readRun     readRun
	scripts     scriptPipeline
	// reading is set while a pipelined XRANGE or XREAD may be in flight. A later write that could delete entries waits for that read; see
	// beforeWrite.
	reading bool
	// getting is set while a pipelined GET or similar read may be in flight. A later write that deletes values waits for that read; see
	// beforeRemoval.
	getting bool
	// speculation, if set, is the uncommitted state of the running script, from which its commands read.
	speculation *engine.Speculation
	keyUses     []command.KeyUse
	// writes counts the writes that this client has submitted. A read that must be retried compares it to detect that a later write may
	// already have been applied.
	writes atomic.Uint64

	desc description
	// names holds the total bytes of the client's subscribed channels, watched keys and tracked keys, one element for each.
	names [nameKinds]int
	// changesUsers is set while this client runs a command that changes ACL users. It postpones the client's disconnection until after the
	// reply, in case the client deletes its own user.
	changesUsers atomic.Bool

	// up holds this client's connections to the upstream Valkey server. It is nil if there is no upstream.
	up *proxy.Client
	// upWrote is set once the client has sent the upstream a command that may write.
	upWrote bool
	// upMulti says whether the open transaction runs in Tercet or on the upstream server.
	upMulti multiSide
	// upQueue holds the commands of a transaction for the upstream server.
	upQueue upstreamQueue
	// upDirty is set if a command of a transaction for the upstream server was rejected.
	upDirty bool
	// upWaits is set while a blocking command, such as BLPOP, that was forwarded to the upstream server may still be waiting there.
	upWaits bool

	// lastZones is the number of zones that had stored the client's last write when it was acknowledged. wrote is set after the client's
	// first write.
	lastZones atomic.Int32
	wrote     atomic.Bool

	mu      sync.Mutex
	changed sync.Cond
	// waiting is set while a goroutine waits on the condition variable changed.
	waiting bool
	// out holds the encoded replies that are ready to be written to the client.
	out resp.Buffer
	// spare is the second output buffer, which is swapped with out for each write.
	spare []byte
	// ahead holds what is sent before out: large pub/sub messages, and the output before each.
	ahead []output
	// writing is the size of the socket write in progress and of ahead, without the messages.
	writing int
	// messageBytes is the size of the large pub/sub messages that have not been sent.
	messageBytes int
	// behind is the total size of the completed replies that cannot be sent until earlier ones complete.
	behind int
	// taken is the memory reserved in the server's budget for this client's unsent replies.
	taken memory.Share
	// large is the number of unsent output bytes that belong to replies larger than memory.LargeBytes (4 MiB).
	large int
	queue []*slot
	head  int
	// pending and pendingBytes count the submitted commands that have no result yet.
	pending, pendingBytes int
	// upDue counts the replies that this client awaits from a shared upstream connection. upWhole is the size of an oversized upstream
	// reply; the client's output limit is raised by that much so that the reply can be sent.
	upDue, upWhole int
	// blocked is non-nil while the client waits in a blocking command. CLIENT UNBLOCK ends the wait by sending on this channel.
	blocked chan ending
	// grant is non-nil while a blocking command runs, and lets an ACL change cancel that command. Only the reader goroutine assigns it.
	grant     *grant
	finishing bool
	dead      bool
	reason    string
	// answering is set while a read under CLIENT TRACKING awaits its reply. Cache invalidations are deferred until after that reply.
	answering bool
	// late holds the keys whose cache invalidations are deferred. lateAll is set if all keys must be invalidated.
	late    []string
	lateAll bool

	wake chan struct{}
	// delayed is a timer that flushes finished replies while the reader goroutine is still busy with the rest of a pipeline.
	delayed delayedFlush
	// writeUntil is the current write deadline. Only the writer uses it.
	writeUntil time.Time
	done       chan struct{} // closed when the connection is closed
	readEnd    chan struct{} // closed when the reader has ended
}

func newConn(s *Server, nc net.Conn) *conn {
	c := &conn{s: s, nc: nc, since: time.Now(), wake: make(chan struct{}, 1), done: make(chan struct{}), readEnd: make(chan struct{})}
	c.changed.L = &c.mu
	c.memory = s.memory.NewClient()
	var input memory.Share
	c.r = resp.NewReader(counted{nc, &s.counts}, func(n int) bool {
		ok := c.memory.ResizeInput(&input, input.Bytes()+n)
		if n > 0 && input.Large() {
			c.beforeRead() // waiting for memory is not the client's pause
		}
		return ok
	})
	c.w.OnError, c.out.OnError = s.counts.errors.add, s.counts.errors.add
	c.streams = streamcmd.Parser{Cluster: s.cluster, Query: c.read}
	c.desc.proto, c.desc.multi, c.desc.redirect = 2, -1, -1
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
			c.readRun.end()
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
		c.readRun.nextCommand()
		c.dispatch(args)
		if c.isEnding() {
			return
		}
	}
}

// begin sets the client's initial user: the one named by its certificate, or the default user. It returns false if the TLS handshake fails.
func (c *conn) begin() bool {
	c.usersRev = c.s.usersRev.Load()
	c.useDefaultUser()
	secured, ok := c.nc.(*tls.Conn)
	if !ok || !c.s.opts.CertificateUsers {
		return true
	}
	ctx, cancel := context.WithTimeout(c.s.ctx, c.s.limits.LoginTimeout)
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
		u = c.s.users.Get(name) // look again after the reload: another node may have just created this user
	}
	if u == nil || !u.Enabled {
		c.s.log.Debug("the client certificate does not name an enabled user", "client", c.nc.RemoteAddr(), "name", name)
		return true
	}
	c.setUser(u, true)
	return true
}

// useDefaultUser makes the client the default user, authenticated if that user needs no password.
func (c *conn) useDefaultUser() {
	u := c.s.users.Default()
	c.setUser(u, u.Enabled && u.NoPassword)
}

func (c *conn) setUser(u *acl.User, authenticated bool) {
	c.user, c.authenticated = u, authenticated
	c.desc.set(func(d *description) { d.user = u.Name })
	if authenticated {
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
	case c.midRequest():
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

// midRequest reports whether the client owes the rest of a command, or of a transaction that exceeds
// the memory budget and so makes other clients wait.
func (c *conn) midRequest() bool {
	if c.r.Buffered() > 0 || c.multi == nil || !c.multi.taken.Large() {
		return c.r.Buffered() > 0
	}
	return c.memory.Overdrawn()
}

// ended closes the connection after a read error or EOF. It first sends an error reply if the client violated the protocol.
func (c *conn) ended(err error) {
	if p, ok := errors.AsType[*resp.ProtocolError](err); ok {
		c.s.log.Debug("protocol error", "client", c.nc.RemoteAddr(), "error", p.Text)
		c.replyError("ERR " + p.Text)
		c.finish("protocol")
		return
	}
	switch {
	case errors.Is(err, resp.ErrMemory):
		c.finish("memory")
	case errors.Is(err, os.ErrDeadlineExceeded):
		switch {
		case c.isEnding():
		case c.midRequest():
			c.finish("stalled")
		case !c.authenticated:
			c.finish("login")
		default:
			c.finish("idle")
		}
	case errors.Is(err, io.EOF):
		// Commands already received still run and get their replies.
		c.finish("")
	default:
		c.kill("")
	}
}

// leave releases the resources of the connection's reader goroutine when it exits.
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
	c.memory.Release(&c.held)
}

// isEnding reports whether the connection is closing and must run no more commands.
func (c *conn) isEnding() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.finishing || c.dead
}

// finish closes the connection after the outstanding replies are sent. A non-empty reason is counted in the metrics.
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
	c.memory.Close()
	c.changed.Broadcast()
	c.flush() // wakes the writer goroutine, which then exits
}
