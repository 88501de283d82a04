package proxy

import (
	"bytes"
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/resp"
)

// session is a client's own connection to one upstream server. Replies arrive in command order and fill their positions in the client's
// reply queue.
type session struct {
	c     *Client
	addr  string // the shard's address; empty if the upstream is not a cluster
	nc    net.Conn
	v3    bool
	login login

	writing sync.Mutex // held while writing to nc

	mu      sync.Mutex
	moved   sync.Cond
	out     resp.Buffer // commands not yet sent to the upstream
	spare   []byte
	waiting []pendingReply // commands awaiting replies, in order
	kept    int            // total size of the commands that await replies
	beyond  int            // number of outstanding commands above the pipeline limit; each is charged to the memory budget
	untaken bool           // the client is not reading its replies
	closed  bool
	ending  bool
	left    bool // the client sent RESET, so losing its subscriptions must not disconnect it
	// subscribing is set after the first subscribe command. subs is the upstream's latest count of subscriptions.
	subscribing bool
	subs        int
	// upgraded is set while a RESP2 client's commands are sent in RESP3.
	upgraded bool
	ended    chan struct{}
}

type pendingReply struct {
	s    Reply // receives the reply; nil to discard it
	sent *sentCommand
}

// sentCommand is the extra state kept for a forwarded command that may have to be resent after a redirection, has several replies, or has a
// reply that the proxy must inspect.
type sentCommand struct {
	raw  []byte
	left int // number of replies still to come; only the last goes to the client
	// redirect is the first MOVED or ASK error among the command's replies.
	redirect string
	// strict is set if an error in any of the command's replies must go to the client in place of the last reply. The field refusal holds
	// the first such error.
	strict   bool
	readOnly bool // one of the replies was READONLY
	refusal  []byte
	hops     int
	// sub is the name of a subscribe or unsubscribe command, or "pong" for a RESP2 subscriber's PING. Its confirmations are push messages;
	// only an error counts as a reply.
	sub     string
	watched bool // a transaction under WATCH, which must not be redirected
	v3      bool
	merger  *merger
	part    int        // index of this shard's reply among those being merged
	at      *session   // the upstream connection that replied; read it only after Conn.Settle has returned
	replies int        // total number of replies that the command has
	selects *selection // nil for a command that selects no database
}

// noDatabase stands for the database that the upstream's address names.
const noDatabase = -1

type selection struct {
	database int32
	at       int // index of the SELECT in its transaction, or -1
}

// selectionOf returns the selection for a valid SELECT, and nil for any other command.
func selectionOf(args [][]byte) *selection {
	if len(args) != 2 || !command.Is(args[0], "select") {
		return nil
	}
	n, err := strconv.ParseInt(string(args[1]), 10, 32)
	if err != nil || n < 0 {
		return nil
	}
	return &selection{int32(n), -1}
}

// succeeded reports whether the SELECT succeeded, given its reply or that of its EXEC.
func (s *selection) succeeded(reply []byte) bool {
	if s.at >= 0 {
		var scan resp.Scanner
		_, reply, _ = bytes.Cut(reply, []byte("\r\n"))
		for range s.at {
			n, err := scan.Reply(reply)
			if err != nil || n == 0 {
				return false
			}
			reply = reply[n:]
		}
	}
	return bytes.HasPrefix(reply, []byte("+OK\r\n"))
}

func appendCommand(out *resp.Buffer, args [][]byte) {
	out.Array(len(args))
	for _, a := range args {
		out.Bulk(a)
	}
}

// errNotSent is the reply to a command that could not be sent.
const errNotSent = "-ERR the connection to the upstream is broken, nothing was done\r\n"

// errOutcomeUnknown is the reply to a command that had already been sent when the upstream connection broke.
const errOutcomeUnknown = "-ERR the connection to the upstream broke, the outcome is unknown\r\n"

// enqueue buffers a command, given as args or as raw bytes, and registers w for its reply. It returns false if the session is closed.
func (u *session) enqueue(args [][]byte, raw []byte, w *pendingReply) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return false
	}
	if w != nil {
		u.switchProtocol(w)
		u.waiting = append(u.waiting, *w)
		if w.sent != nil {
			w.sent.left = w.sent.replies
			u.kept += len(w.sent.raw)
		}
	}
	if args != nil {
		appendCommand(&u.out, args)
	} else {
		u.out.Raw(raw)
	}
	return true
}

// prepare must be called before a command is enqueued. It renews the login if that is due, blocks until the session can take another
// command, and reports whether the send buffer is full.
func (u *session) prepare() (full bool) {
	u.loginAgain()
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.closed && !u.reserveLocked() {
		u.mu.Unlock()
		u.c.conn.PassOn()
		u.mu.Lock()
		for !u.closed && !u.reserveLocked() {
			u.moved.Wait()
		}
	}
	return len(u.out.B) >= sendBuffer
}

// reserveLocked reports whether another command may be sent. Above the pipeline limit, it charges the command to the memory budget.
func (u *session) reserveLocked() bool {
	switch {
	case u.kept >= keptMax:
		return false
	case len(u.waiting) < Ahead:
		return true
	case !u.untaken || len(u.waiting) >= aheadMax || !u.c.p.Budget(pendingReplyBytes):
		return false
	}
	u.beyond++
	return true
}

// awaitClient stops reading from the upstream while the client is not reading. Unread replies then stay in the upstream's buffers, as they
// would without a proxy.
func (u *session) awaitClient() {
	u.mu.Lock()
	var next Reply
	if len(u.waiting) > 0 {
		w := &u.waiting[0]
		next = w.s
		if w.sent != nil && w.sent.merger != nil {
			next = w.sent.merger.s
		}
	}
	u.mu.Unlock()
	if next != nil {
		u.c.conn.AwaitRoom(next, u)
	}
}

// Owes reports whether the reply for this position in the client's reply queue is to come over this connection.
func (u *session) Owes(s Reply) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.ContainsFunc(u.waiting, func(w pendingReply) bool { return w.s == s })
}

// SetUntaken records whether this connection's reader is waiting for the client to read its replies.
func (u *session) SetUntaken(untaken bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.untaken = untaken
	u.moved.Signal()
	if !untaken && u.ending {
		_ = u.nc.SetReadDeadline(time.Now().Add(linger))
	}
}

// send writes the buffered commands. On an error it closes the connection, and the receiver reports the failure.
func (u *session) send() {
	u.writing.Lock()
	defer u.writing.Unlock()
	u.mu.Lock()
	buf := u.out.B
	u.out.B = u.spare[:0]
	u.mu.Unlock()
	if len(buf) == 0 {
		u.spare = buf
		return
	}
	_ = u.nc.SetWriteDeadline(time.Now().Add(u.c.p.WriteTimeout))
	if _, err := u.nc.Write(buf); err != nil {
		u.nc.Close()
	}
	if cap(buf) > 2*sendBuffer {
		buf = nil
	}
	u.spare = buf
}

// sessionAt returns the client's own connection to the upstream server at addr, dialling one if needed.
func (c *Client) sessionAt(addr string) (*session, error) {
	c.mu.Lock()
	u := c.sessions[addr]
	c.mu.Unlock()
	if u != nil && !u.isClosed() {
		return u, nil
	}
	u, err := c.dial(addr)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left {
		// The client has stopped sending, so this connection is only for a redirected command. Close it after the reply.
		u.mu.Lock()
		u.ending = true
		u.mu.Unlock()
		_ = u.nc.SetReadDeadline(time.Now().Add(linger))
	}
	if other := c.sessions[addr]; other != nil && !other.isClosed() {
		u.nc.Close() // another goroutine connected to the same server meanwhile, so use its connection
		return other, nil
	}
	if c.sessions == nil {
		c.sessions = make(map[string]*session)
	}
	c.sessions[addr] = u
	return u, nil
}

func (u *session) isClosed() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closed
}

func (c *Client) allSessions() []*session {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.AppendSeq(make([]*session, 0, len(c.sessions)), maps.Values(c.sessions))
}

// subscribedSession returns the client's upstream connection that has subscriptions, or nil.
func (c *Client) subscribedSession() *session {
	if !c.subscribing {
		return nil
	}
	for _, u := range c.allSessions() {
		if u.subscribed() {
			return u
		}
	}
	return nil
}

func (u *session) subscribed() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.subs > 0
}

func respVersion(v3 bool) int {
	if v3 {
		return 3
	}
	return 2
}

func (c *Client) dial(addr string) (*session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), DialTimeout)
	defer cancel()
	v3 := c.v3.Load()
	nc, err := c.p.Upstream.Session(ctx, addr, respVersion(v3), int(c.database.Load()))
	if err != nil {
		return nil, err
	}
	u := &session{c: c, addr: addr, nc: nc, v3: v3, ended: make(chan struct{})}
	u.login.begin(ctx, c.p)
	u.moved.L = &u.mu
	c.p.Group.Go(u.receive)
	if u.login.expires {
		c.p.Group.Go(u.stayLoggedIn)
	}
	return u, nil
}

// Close closes the sessions, waiting briefly for outstanding replies. blocked means that a command may be blocked on the upstream.
func (c *Client) Close(blocked bool) {
	c.mu.Lock()
	c.left = true
	c.mu.Unlock()
	c.sendShared()
	c.leaveShared()
	for _, u := range c.allSessions() {
		u.send()
		u.mu.Lock()
		u.ending = true
		// Close at once if no reply is due, or if a command is blocked upstream: it could consume data that the client will never read.
		if len(u.waiting) == 0 || blocked {
			u.nc.Close()
		} else {
			_ = u.nc.SetReadDeadline(time.Now().Add(linger))
		}
		u.mu.Unlock()
	}
}

// Leave waits for outstanding replies and closes the client's sessions. The next command dials new ones.
func (c *Client) Leave() {
	c.watch = nil
	list := c.allSessions()
	if len(list) == 0 && c.shared.at == nil && c.shared.raw == nil {
		return
	}
	c.conn.Settle()
	c.leaveShared()
	for _, u := range list {
		u.nc.Close()
		<-u.ended
	}
	c.mu.Lock()
	clear(c.sessions)
	c.mu.Unlock()
	c.one, c.own = nil, c.database.Load() != noDatabase // shared connections use only the default database
}

// receive reads the upstream's replies into the client's reply queue until the connection ends.
func (u *session) receive() {
	defer close(u.ended)
	var scan resp.Scanner
	buf := replyBuffer{p: u.c.p, size: 16 << 10, client: u.c.conn}
	start := 0
	var cause error
	due := false
	for cause == nil {
		n, err := scan.Reply(buf.b[start:])
		switch {
		case err != nil:
			cause = err
		case n > replyKept:
			reply := buf.b[start : start+n]
			buf.detach(start + n)
			start = 0
			due = u.take(reply) || due
			u.c.conn.Release(&buf.held) // the reply now counts as the client's output
		case n > 0:
			due = u.take(buf.b[start:start+n]) || due
			start += n
		default:
			// Wake the client's writer once for all replies from one read.
			if due {
				u.c.conn.Flush()
				due = false
			}
			u.awaitClient()
			cause = buf.room(start)
			if cause == nil {
				start = 0
				_, cause = buf.read(u.nc)
			}
		}
	}
	buf.account(buf.size)
	u.c.conn.Release(&buf.held)
	if due {
		u.c.conn.Flush()
	}
	u.nc.Close()
	u.mu.Lock()
	u.closed = true
	u.c.p.Budget(-u.beyond * pendingReplyBytes)
	u.beyond = 0
	rest := u.waiting
	u.waiting = nil
	wasSubscribed := u.subs > 0 && !u.left
	u.moved.Broadcast()
	u.mu.Unlock()
	for _, w := range rest {
		u.c.fail(&w, errOutcomeUnknown)
	}
	if wasSubscribed {
		// Disconnect the client, as the upstream would have, so that it subscribes again.
		u.c.conn.Close()
	}
}

// answer delivers a reply, which must not be modified afterwards, and reports whether the client's writer must be woken.
func (c *Client) answer(w *pendingReply, reply []byte) bool {
	switch {
	case w.sent != nil && w.sent.merger != nil:
		return w.sent.merger.take(w.sent.part, reply)
	case w.sent != nil && w.sent.sub != "":
		c.conn.Push(reply)
		return false
	}
	return w.s != nil && w.s.Fill(reply)
}

// fail sends the client an encoded error as the reply to the command w.
func (c *Client) fail(w *pendingReply, reply string) {
	if c.answer(w, []byte(reply)) {
		c.conn.Flush()
	}
}

// toKeep returns a copy of reply, unless it is large and so already owns its buffer.
func toKeep(reply []byte) []byte {
	if len(reply) > replyKept {
		return reply
	}
	return bytes.Clone(reply)
}

// take routes one reply or push message, and reports whether the client's writer must be woken.
func (u *session) take(reply []byte) (due bool) {
	push := reply[0] == '>'
	u.mu.Lock()
	if word, count, ok := subscription(reply); ok && (push || !u.v3 && u.subscribing && (u.subs > 0 || count >= 0)) {
		if count >= 0 {
			u.subs = count
		}
		if head := u.head(); head.sub == word {
			head.left--
			if head.left == 0 {
				u.pop()
			}
		}
		if push && !u.v3 {
			reply = pushToRESP2(reply, word)
		}
		push = true
	}
	for !push && reply[0] != '-' && u.head().sub != "" {
		push = u.head().sub == "pong"
		if push && u.subs > 0 {
			reply = pongToRESP2(reply)
		}
		u.pop()
	}
	if push {
		u.mu.Unlock()
		u.c.conn.Push(reply)
		return false
	}
	if len(u.waiting) == 0 {
		u.mu.Unlock()
		u.nc.Close() // an unexpected reply: the connection is out of sync
		return false
	}
	w, refused := u.waiting[0], refusesWrites(reply)
	if sent := w.sent; sent != nil {
		sent.left--
		refused = refused || sent.readOnly
		sent.readOnly = refused && sent.left > 0
		if reply[0] == '-' && sent.redirect == "" && (bytes.HasPrefix(reply, []byte("-MOVED ")) || bytes.HasPrefix(reply, []byte("-ASK "))) {
			sent.redirect = string(reply[1 : len(reply)-2])
		}
		if sent.left > 0 && sent.sub == "" {
			if sent.strict && reply[0] == '-' && sent.refusal == nil {
				sent.refusal = bytes.Clone(reply)
			}
			u.mu.Unlock()
			return false
		}
		if sent.refusal != nil {
			reply = sent.refusal
		}
	}
	u.pop()
	last := u.ending && len(u.waiting) == 0
	u.mu.Unlock()
	if w.sent == nil || w.sent.redirect == "" || !u.follow(&w) {
		if w.sent != nil {
			w.sent.at = u
			if s := w.sent.selects; s != nil && s.succeeded(reply) {
				u.c.database.Store(s.database)
			}
		}
		if w.s == nil && w.sent == nil {
			u.login.answered(u.c.p, reply)
		}
		due = u.c.answer(&w, toKeep(reply))
	}
	if last || refused {
		u.nc.Close() // after READONLY, the next command dials the new primary
	}
	return due
}

func refusesWrites(reply []byte) bool { return bytes.HasPrefix(reply, []byte("-READONLY ")) }

// head returns the state of the command whose reply is next.
func (u *session) head() *sentCommand {
	if len(u.waiting) == 0 || u.waiting[0].sent == nil {
		return &noCommand
	}
	return u.waiting[0].sent
}

var noCommand sentCommand

func (u *session) pop() {
	if sent := u.waiting[0].sent; sent != nil {
		u.kept -= len(sent.raw)
	}
	u.waiting[0] = pendingReply{}
	u.waiting = u.waiting[1:]
	if u.beyond > 0 {
		u.beyond--
		u.c.p.Budget(-pendingReplyBytes)
	}
	u.moved.Signal()
}

// subscription parses a pub/sub confirmation or message. count is the number of subscriptions for a confirmation, and -1 for a message.
func subscription(reply []byte) (word string, count int, ok bool) {
	if reply[0] != '*' && reply[0] != '>' {
		return "", 0, false
	}
	_, rest, _ := bytes.Cut(reply, []byte("\r\n"))
	if len(rest) == 0 || rest[0] != '$' {
		return "", 0, false
	}
	_, rest, _ = bytes.Cut(rest, []byte("\r\n"))
	first, _, _ := bytes.Cut(rest, []byte("\r\n"))
	switch string(first) {
	case "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe":
	case "message", "pmessage", "smessage":
		return string(first), -1, true
	case "pong":
		return "pong", -1, reply[0] == '*' && bytes.HasPrefix(reply, []byte("*2\r\n"))
	default:
		return "", 0, false
	}
	last := bytes.LastIndex(reply, []byte("\r\n:"))
	if last < 0 {
		return "", 0, false
	}
	n, err := strconv.Atoi(string(bytes.TrimSpace(reply[last+3:])))
	return string(first), n, err == nil && n >= 0
}

// Flush sends what is buffered for the upstream.
func (c *Client) Flush() {
	c.sendShared()
	if c.one != nil {
		c.one.send()
		return
	}
	if c.routes == nil {
		return
	}
	for _, u := range c.allSessions() {
		u.send()
	}
}
