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
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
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
	multi         *transaction
	watches       []engine.Watch
	readOnly      bool
	asking        bool
	tracking      tracking
	subs          *subscriber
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
	// reading is set once a read of entries was submitted, until everything under way has its outcome.
	reading bool
	// getting is set once a GET was submitted, until a write that removes values has waited for it (beforeRemoval).
	getting bool
	keyUses []command.KeyUse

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
	taken  int
	queue  []*slot
	head   int
	// pending counts the submitted commands without outcome, with their bytes.
	pending, pendingBytes int
	// upDue are the commands to which the upstream owes a reply over a connection that clients share, upWhole is how large a reply of its is that is
	// given out although it is above the limit.
	upDue, upWhole int
	// blocked is set while the client waits in a blocking read: sending on it ends the wait.
	blocked   chan unblock
	finishing bool
	dead      bool
	reason    string
	// answering is set by the reader while it answers a read under tracking. late are the keys whose invalidations wait for the reply,
	// lateAll says that it is all keys.
	answering bool
	late      []string
	lateAll   bool

	wake chan struct{}
	// writeUntil is the deadline of writes; the writer's own.
	writeUntil time.Time
	done       chan struct{} // closed by kill
	readEnd    chan struct{} // closed when the reader has ended
}

// unblock says how a blocked read is ended from outside.
type unblock struct{ withError bool }

// slot is the place of one reply in the queue.
type slot struct {
	c *conn
	// raw is a reply that is ready. Otherwise the reply is made by word when the outcome is there.
	raw  []byte
	word wordFunc
	// run is the number of commands of a run that the slot has the replies of, and words words them; 0 for any other command.
	run    int
	words  func(w *resp.Buffer, n int, r *engine.Result, err error)
	v3     bool
	silent bool
	ready  bool
	size   int
	behind int // what it has of the connection's
	reply  raft.Reply
	err    error
	// after follows the reply: an invalidation.
	after []byte
	// staged are the uploads that the command names, held what the large entries of the reply take of the budget for them.
	staged *staging
	held   int64
	// complete is finish, bound once.
	complete func(raft.Reply, error)
}

// wordFunc words the outcome of a command. r is nil when err is not, and the other way round. ans is set for reads.
type wordFunc func(w *resp.Buffer, r *engine.Result, ans *engine.Answer)

var slots = sync.Pool{New: func() any {
	s := new(slot)
	s.complete = s.finish
	return s
}}

// outFree is the output that a connection may hold without asking the budget.
const outFree = 16 << 10

func newConn(s *Server, nc net.Conn) *conn {
	c := &conn{s: s, nc: nc, since: time.Now(), wake: make(chan struct{}, 1), done: make(chan struct{}), readEnd: make(chan struct{})}
	c.changed.L = &c.mu
	c.r = resp.NewReader(counted{nc, &s.counts}, s.memory.take)
	c.w.OnError, c.out.OnError = s.counts.errors.add, s.counts.errors.add
	c.desc.lastAt.Store(c.since.UnixNano())
	return c
}

// serve reads commands until the connection ends.
func (c *conn) serve() {
	defer func() {
		c.leave()
		close(c.readEnd)
		c.flush()
	}()
	if !c.begin() {
		return
	}
	for {
		args, err := c.r.Buffer()
		if err == nil && args == nil {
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
		c.s.log.Debug("a client's certificate names nobody who may log in", "client", c.nc.RemoteAddr(), "name", name)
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
		c.r.SetLimits(resp.Limits{})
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
	case l.IdleTimeout > 0 && c.subs == nil:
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

// write sends replies until the connection is closed.
func (c *conn) write() {
	defer func() {
		c.kill("")
		c.s.clients.remove(c)
		c.mu.Lock()
		c.s.memory.take(-c.taken)
		c.taken = 0
		for _, s := range c.queue[c.head:] {
			c.s.wholes.Release(s.held)
			s.held = 0
		}
		c.mu.Unlock()
	}()
	for range c.wake {
		for {
			c.mu.Lock()
			if c.dead {
				c.mu.Unlock()
				return
			}
			c.drainLocked()
			buf := c.out.B
			if len(buf) == 0 {
				end := c.finishing && len(c.queue) == c.head
				reason := c.reason
				c.mu.Unlock()
				if end && c.readerEnded() {
					c.linger(reason)
					return
				}
				break
			}
			c.out.B, c.writing = c.spare[:0], len(buf)
			c.mu.Unlock()
			err := c.send(buf)
			c.mu.Lock()
			c.writing = 0
			c.wakeLocked()
			if cap(buf) <= outFree {
				c.spare = buf[:0]
			} else {
				c.spare = nil
			}
			c.accountLocked()
			c.mu.Unlock()
			if err != nil {
				if errors.Is(err, os.ErrDeadlineExceeded) {
					c.kill("slow")
				}
				return
			}
		}
	}
}

// readerEnded reports whether the reader has ended, which it does soon once the connection is finishing. It wakes the
// writer when it does.
func (c *conn) readerEnded() bool {
	select {
	case <-c.readEnd:
		return true
	default:
		return false
	}
}

// writeChunk is what one write deadline is given for.
const writeChunk = 64 << 10

// send writes buf. Each piece has at least three quarters of the time-out: the deadline is not set anew for every reply.
func (c *conn) send(buf []byte) error {
	for len(buf) > 0 {
		n := min(len(buf), writeChunk)
		if now, limit := time.Now(), c.s.limits.WriteTimeout; c.writeUntil.Sub(now) < limit/4*3 {
			c.writeUntil = now.Add(limit)
			c.nc.SetWriteDeadline(c.writeUntil)
		}
		if _, err := c.nc.Write(buf[:n]); err != nil {
			return err
		}
		c.s.counts.writes.Add(1)
		c.s.counts.output.Add(uint64(n))
		buf = buf[n:]
	}
	return nil
}

// linger ends this side of the connection first, and for a moment takes what the client is still sending: a connection
// that is closed over unread input takes the last replies with it.
func (c *conn) linger(reason string) {
	if half, ok := c.nc.(interface{ CloseWrite() error }); ok && reason != "" {
		_ = half.CloseWrite()
		c.nc.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		_, _ = io.CopyN(io.Discard, c.nc, 1<<20)
	}
	c.kill("")
}

// flush wakes the writer.
func (c *conn) flush() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// emit takes the reply in w.
func (c *conn) emit() {
	if c.held > 0 {
		c.s.wholes.Release(c.held)
		c.held = 0
	}
	if len(c.w.B) == 0 {
		return
	}
	if c.silence() {
		c.w.B = c.w.B[:0]
		return
	}
	c.mu.Lock()
	if len(c.queue) == c.head {
		if len(c.out.B) == 0 && len(c.w.B) > outFree {
			c.out.B, c.w.B = c.w.B, c.out.B // large replies are not copied once more
		} else {
			c.out.B = append(c.out.B, c.w.B...)
		}
		c.accountLocked()
	} else {
		s := c.newSlot()
		s.raw, s.ready = append([]byte(nil), c.w.B...), true
		c.queue = append(c.queue, s)
		s.keepLocked(len(s.raw))
	}
	c.mu.Unlock()
	c.w.B = c.w.B[:0]
	if cap(c.w.B) > 64<<10 {
		c.w.B = nil
	}
}

// silence reports whether the reply of the command in hand is unwanted (CLIENT REPLY).
func (c *conn) silence() bool {
	if c.skipReply {
		c.skipReply = false
		return true
	}
	return c.noReply
}

// push takes a message that answers no command.
func (c *conn) push(p []byte) {
	c.mu.Lock()
	if !c.dead {
		c.out.B = append(c.out.B, p...)
		c.accountLocked()
	}
	c.mu.Unlock()
	c.flush()
}

func (c *conn) newSlot() *slot {
	s := slots.Get().(*slot)
	s.c = c
	s.v3 = c.w.V3
	return s
}

// drainLocked moves the replies that are there to the output.
func (c *conn) drainLocked() {
	moved := false
	for c.head < len(c.queue) && c.queue[c.head].ready {
		s := c.queue[c.head]
		c.queue[c.head] = nil
		c.head++
		moved = true
		switch {
		case s.silent:
		case s.word == nil:
			c.out.B = append(c.out.B, s.raw...)
		default:
			c.out.V3 = s.v3
			if s.run > 0 {
				s.words(&c.out, s.run, &s.reply.Result, s.err)
			} else {
				wordOutcome(&c.out, s.word, &s.reply.Result, s.err)
			}
		}
		c.out.B = append(c.out.B, s.after...)
		if s.held > 0 {
			c.s.wholes.Release(s.held)
		}
		c.behind -= s.behind
		if s.word != nil {
			c.pending -= max(s.run, 1)
			c.pendingBytes -= s.size
		}
		*s = slot{complete: s.complete}
		slots.Put(s)
	}
	if !moved {
		return
	}
	if c.head == len(c.queue) {
		c.queue, c.head = c.queue[:0], 0
		if cap(c.queue) > 1024 {
			c.queue = nil
		}
	}
	c.accountLocked()
	c.wakeLocked()
}

// accountLocked takes from the budget what the output holds, and closes a client that takes too little of it.
func (c *conn) accountLocked() {
	if c.dead {
		c.out.B = nil // the writer has given back what was taken, or will: nobody would after it
		return
	}
	held := len(c.out.B) + c.writing + c.behind
	if held > c.s.limits.OutputBytes+c.upWhole {
		c.out.B = nil
		c.killLocked("output")
		return
	}
	want := 0
	if held > outFree {
		want = (held + outFree - 1) / outFree * outFree
	}
	if want != c.taken {
		if !c.s.memory.take(want - c.taken) {
			c.out.B = nil
			c.killLocked("memory")
			return
		}
		c.taken = want
	}
}

// slotBytes is what a reply that waits for its turn takes beside its bytes, and each entry in it.
const slotBytes = 128

// keepLocked counts what a reply holds that is there before its turn.
func (s *slot) keepLocked(n int) {
	s.behind = n + slotBytes
	s.c.behind += s.behind
	s.c.accountLocked()
}

// finish takes the outcome of a submitted command.
func (s *slot) finish(r raft.Reply, err error) {
	s.staged.end(err != nil || r.Code != errs.OK)
	if err == nil && r.Stream != nil {
		if entries := incomplete(r.Stream.InParts()); len(entries) > 0 {
			go s.completeLater(r, entries)
			return
		}
	}
	s.done(r, err)
}

// done completes the slot.
func (s *slot) done(r raft.Reply, err error) {
	c := s.c
	c.noteWrite(&r, err)
	c.mu.Lock()
	held := 0
	if s.held == 0 { // else its entries have a budget of their own
		held = contentBytes(r.Stream)
	}
	s.reply, s.err, s.ready = r, err, true
	s.keepLocked(held)
	if c.dead {
		c.s.wholes.Release(s.held)
		s.held = 0
	}
	first := c.queue[c.head] == s
	c.wakeLocked()
	c.mu.Unlock()
	if first {
		c.flush()
	}
}

// awaitTurn waits until the slot is the head of the queue, and the client has taken all but so many bytes of what stands
// before it. It reports false when the connection is closed.
func (s *slot) awaitTurn(untaken int) bool {
	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.dead && (c.queue[c.head] != s || len(c.out.B)+c.writing > untaken) {
		c.flush()
		c.waitLocked()
	}
	return !c.dead
}

// noteWrite keeps for WAIT how many zones hold what the client has written.
func (c *conn) noteWrite(r *raft.Reply, err error) {
	if err != nil || r.Zones == 0 { // an empty poll took no entry
		return
	}
	c.lastZones.Store(int32(r.Zones))
	c.wrote.Store(true)
}

// submit has a command applied; its reply takes the next place in the queue. staged are the uploads that it names, room is
// what it takes of what the client may have under way beside its own bytes.
func (c *conn) submit(cmd []byte, word wordFunc, staged *staging, room int) {
	s := c.newSlot()
	s.word, s.silent, s.staged = word, c.silence(), staged
	c.beforeWrite()
	c.enqueue(s, len(cmd)+room)
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout}, s.complete)
}

// passOn sends what is held back to go with what follows: the run of commands, and what is buffered for the upstream.
func (c *conn) passOn() {
	c.sendRun()
	if c.up != nil {
		c.up.Flush()
	}
}

// beforeWrite is called before a write that may remove entries takes its place. A read of entries under way may still have to be asked for the rest, or once more: it must
// not miss what a write behind it removes.
func (c *conn) beforeWrite() {
	if c.reading {
		c.reading = !c.settle()
		return
	}
	c.passOn() // what follows may have to wait for replies from there
}

// enqueue gives s the next place in the queue, once there is room for another command, which takes size bytes.
func (c *conn) enqueue(s *slot, size int) {
	c.mu.Lock()
	for !c.dead && c.pending > 0 && !c.roomLocked(size) {
		c.drainLocked()
		if c.roomLocked(size) {
			break
		}
		c.waitLocked()
	}
	c.queue = append(c.queue, s)
	s.size = size
	c.pending++
	c.pendingBytes += size
	c.mu.Unlock()
}

func (c *conn) roomLocked(size int) bool {
	l := &c.s.limits
	return c.pending < l.PipelineCommands && c.pendingBytes+size <= l.PipelineBytes
}

func (c *conn) waitLocked() {
	c.waiting = true
	c.changed.Wait()
}

func (c *conn) wakeLocked() {
	if c.waiting {
		c.waiting = false
		c.changed.Broadcast()
	}
}

// settle waits until everything submitted has its outcome. It reports false when the connection is closed.
func (c *conn) settle() bool {
	c.passOn()
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.dead && c.head < len(c.queue) {
		c.drainLocked()
		if c.head < len(c.queue) {
			c.waitLocked()
		}
	}
	return !c.dead
}

// owes reports whether a command of the client has no outcome yet.
func (c *conn) owes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drainLocked()
	return c.head < len(c.queue)
}

// readsStale reports whether the client is given this node's state as it stands. Many clients send READONLY whenever they
// connect; where every node shows itself as the primary, only one that says it knows of stale answers means that.
func (c *conn) readsStale() bool {
	if !c.readOnly || !c.s.opts.Cluster && !c.capaStale {
		return false
	}
	_, leads := c.s.backend.Leading()
	return !leads
}

// read asks the engine.
func (c *conn) read(q *engine.Query) (engine.Answer, error) {
	stale := c.readsStale()
	if (!stale || c.answering) && !c.settle() {
		return engine.Answer{}, net.ErrClosed
	}
	if stale {
		return c.wholeAnswer(q, c.s.backend.StaleQuery)
	}
	return c.wholeAnswer(q, c.ask)
}

// ask asks the engine for what holds at present.
func (c *conn) ask(q engine.Query) (engine.Answer, error) {
	ctx, cancel := c.requestContext()
	defer cancel()
	return c.s.backend.Query(ctx, q)
}

func (c *conn) wholeAnswer(q *engine.Query, ask func(engine.Query) (engine.Answer, error)) (engine.Answer, error) {
	a, err := ask(*q)
	if err == nil {
		err = c.goOn(q, &a, ask)
	}
	return a, err
}

// goOn asks for what an answer to XRANGE lacks, as far as there is room for the reply: whoever pages with COUNT takes a short page for
// the last one.
func (c *conn) goOn(q *engine.Query, a *engine.Answer, ask func(engine.Query) (engine.Answer, error)) error {
	if !cutShort(q, a) {
		return nil
	}
	read := &a.Stream.Reads[0]
	size, room := entryBytes(read.Entries), c.rangeRoom()
	for read.Cut && len(read.Entries) > 0 && len(a.InParts()) == 0 {
		rest, next := *q.Stream, *q
		next.Stream = &rest
		if rest.Count > 0 {
			rest.Count -= uint64(len(read.Entries))
		}
		if last := read.Entries[len(read.Entries)-1].ID; rest.Reverse {
			rest.End, _ = last.Prev()
		} else {
			rest.Start, _ = last.Next()
		}
		more, err := ask(next)
		if err != nil {
			return err
		}
		behind := &more.Stream.Reads[0]
		size += entryBytes(behind.Entries)
		if size > room || len(more.InParts()) > 0 {
			return nil
		}
		read.Entries, read.Cut = append(read.Entries, behind.Entries...), behind.Cut
		if len(behind.Entries) == 0 {
			return nil
		}
	}
	return nil
}

// cutShort reports whether the answer to XRANGE lacks entries that did not fit it.
func cutShort(q *engine.Query, a *engine.Answer) bool {
	return q.Kind == engine.QueryStreamRange && len(a.Stream.Reads) == 1 && a.Stream.Reads[0].Cut
}

// rangeRoom is how large the reply to XRANGE may be: a quarter of what a client may leave untaken, and of what is left of the budget.
func (c *conn) rangeRoom() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(c.s.limits.OutputBytes/4-len(c.out.B)-c.writing-c.behind, int(c.s.memory.max-c.s.memory.used.Load())/4)
}
