package proxy

import (
	"bytes"
	"context"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
)

// session is a client's session with one server of the upstream. Commands go out in their order; replies come back in
// it and take their places in the client's queue.
type session struct {
	c     *Client
	addr  string // of the shard, empty for an upstream that is one server
	nc    net.Conn
	v3    bool
	login login

	writing sync.Mutex // held while what is buffered is written

	mu      sync.Mutex
	moved   sync.Cond
	out     resp.Buffer // not yet sent
	spare   []byte
	waiting []wait // for replies, in order
	kept    int    // bytes of commands in waiting
	beyond  int    // places for which the budget was asked
	untaken bool   // the client does not take its replies
	closed  bool
	ending  bool
	left    bool // the client has said that it needs no subscription any more
	// subscribing is set once there was a subscription, subs are how many there are, as the upstream last said.
	subscribing bool
	subs        int
	ended       chan struct{}
}

// wait is a place in the order of a session's replies.
type wait struct {
	s    Reply // takes the reply; nil for one that nobody wants
	sent *sentCommand
}

// sentCommand is what is known of a command beyond whose it is: its bytes where it may have to follow its slot to another
// shard, and for a transaction how many replies it has.
type sentCommand struct {
	raw  []byte
	left int // replies that are due, of which the last is the answer
	// redirect is the first MOVED or ASK among them, refusal the first error where that is the answer, which strict says.
	redirect string
	strict   bool
	readOnly bool // a server that is not the primary any more has refused one of its commands
	refusal  []byte
	hops     int
	// sub is the word of a command that subscribes: its confirmations are messages, and only an error is a reply.
	sub     string
	watched bool // whose keys are watched: it runs where it was sent or not at all
	v3      bool
	fold    *fold
	part    int        // of fold
	at      *session   // where the answer came from; read after the client's queue is settled
	replies int        // the value of left when it is sent
	selects *selection // nil for a command that selects no database
}

// noDatabase stands for the database that the upstream's address names.
const noDatabase = -1

// selection is a SELECT on its way.
type selection struct {
	database int32
	at       int // its place in a transaction, -1 outside of one
}

// selectionOf returns what a command selects, nil for nothing.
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

// succeeded reads the reply to the command, or to its transaction.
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

// errBroken is what a command hears that could not be sent.
const errBroken = "-ERR the connection to the upstream is broken, nothing was done\r\n"

// errBrokeOff is the reply to what had been sent when the connection broke.
const errBrokeOff = "-ERR the connection to the upstream broke, the outcome is unknown\r\n"

// enqueue buffers a command, given as words or as bytes, and the place of its reply. It reports false when the session is
// over.
func (u *session) enqueue(args [][]byte, raw []byte, w *wait) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return false
	}
	if w != nil {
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

// room waits until the session may take another command.
func (u *session) room() (full bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.closed && !u.placeLocked() {
		u.mu.Unlock()
		u.c.conn.PassOn()
		u.mu.Lock()
		for !u.closed && !u.placeLocked() {
			u.moved.Wait()
		}
	}
	return len(u.out.B) >= sendBuffer
}

// placeLocked finds a place for another command, and reports whether there is one.
func (u *session) placeLocked() bool {
	switch {
	case u.kept >= keptMax:
		return false
	case len(u.waiting) < Ahead:
		return true
	case !u.untaken || len(u.waiting) >= aheadMost || !u.c.p.Budget(placeBytes):
		return false
	}
	u.beyond++
	return true
}

// awaitClient holds the receiver up while its replies would only gather here: what the client has not taken stays with the upstream, as it does without a
// node in between.
func (u *session) awaitClient() {
	u.mu.Lock()
	var next Reply
	if len(u.waiting) > 0 {
		w := &u.waiting[0]
		if next = w.s; w.sent != nil && w.sent.fold != nil {
			next = w.sent.fold.s
		}
	}
	u.mu.Unlock()
	if next != nil {
		u.c.conn.AwaitRoom(next, u)
	}
}

// Owes reports whether the reply for a slot comes over this session.
func (u *session) Owes(s Reply) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.ContainsFunc(u.waiting, func(w wait) bool { return w.s == s })
}

// SetUntaken notes whether the client is what the receiver waits for.
func (u *session) SetUntaken(untaken bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.untaken = untaken
	u.moved.Signal()
	if !untaken && u.ending {
		_ = u.nc.SetReadDeadline(time.Now().Add(linger))
	}
}

// send writes what is buffered. Its failure is the receiver's to tell.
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

// sessionAt returns the client's session with a server, and makes it unless there is one.
func (c *Client) sessionAt(addr string) (*session, error) {
	c.mu.Lock()
	u := c.sessions[addr]
	c.mu.Unlock()
	if u != nil && !u.over() {
		return u, nil
	}
	u, err := c.dial(addr)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left {
		// A redirection after the client has said its last: the answer is all that the session is for.
		u.mu.Lock()
		u.ending = true
		u.mu.Unlock()
		_ = u.nc.SetReadDeadline(time.Now().Add(linger))
	}
	if other := c.sessions[addr]; other != nil && !other.over() {
		u.nc.Close() // a redirection and the client's own command came at once
		return other, nil
	}
	if c.sessions == nil {
		c.sessions = make(map[string]*session)
	}
	c.sessions[addr] = u
	return u, nil
}

func (u *session) over() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closed
}

// allSessions returns the client's sessions.
func (c *Client) allSessions() []*session {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := make([]*session, 0, len(c.sessions))
	for _, u := range c.sessions {
		list = append(list, u)
	}
	return list
}

// subscribedSession returns the session that has subscriptions, nil for none.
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

func (c *Client) dial(addr string) (*session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), DialTimeout)
	defer cancel()
	version, v3 := 2, c.v3.Load()
	if v3 {
		version = 3
	}
	nc, err := c.p.Upstream.Session(ctx, addr, version, int(c.database.Load()))
	if err != nil {
		return nil, err
	}
	u := &session{c: c, addr: addr, nc: nc, v3: v3, ended: make(chan struct{})}
	u.login.begin(ctx, c.p)
	u.moved.L = &u.mu
	c.p.Group.Add(1)
	go func() {
		defer c.p.Group.Done()
		u.receive()
	}()
	if u.login.expires {
		c.p.Group.Go(u.stayLoggedIn)
	}
	return u, nil
}

// Close lets the replies that are due come in for a moment, and closes the sessions. blocked says that
// a command may be blocked on the upstream.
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
		if len(u.waiting) == 0 || blocked { // what it would still be given would be lost
			u.nc.Close()
		} else {
			_ = u.nc.SetReadDeadline(time.Now().Add(linger))
		}
		u.mu.Unlock()
	}
}

// Leave ends the client's sessions there; the next command begins others.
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
	c.one, c.own = nil, c.database.Load() != noDatabase // those that clients share are in the address's database
}

// receive hands replies to their slots until the connection ends.
func (u *session) receive() {
	defer close(u.ended)
	var scan resp.Scanner
	buf := replyBuffer{p: u.c.p, size: 16 << 10}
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
			buf.give(start + n)
			start = 0
			due = u.take(reply) || due
		case n > 0:
			due = u.take(buf.b[start:start+n]) || due
			start += n
		default:
			// What came together goes on together: the client's writer is woken once for all of it.
			if due {
				u.c.conn.Flush()
				due = false
			}
			u.awaitClient()
			if cause = buf.room(start); cause == nil {
				start = 0
				_, cause = buf.read(u.nc)
			}
		}
	}
	buf.account(buf.size)
	if due {
		u.c.conn.Flush()
	}
	u.nc.Close()
	u.mu.Lock()
	u.closed = true
	u.c.p.Budget(-u.beyond * placeBytes)
	u.beyond = 0
	rest := u.waiting
	u.waiting = nil
	wasSubscribed := u.subs > 0 && !u.left
	u.moved.Broadcast()
	u.mu.Unlock()
	for _, w := range rest {
		if u.answer(&w, []byte(errBrokeOff)) {
			u.c.conn.Flush()
		}
	}
	if wasSubscribed {
		// The client has to subscribe anew, and learns of it as it would from the server itself.
		u.c.conn.Close()
	}
}

// answer hands over a reply, which has to stay as it is, and reports whether the client's writer has to be woken.
func (u *session) answer(w *wait, reply []byte) bool {
	switch {
	case w.sent != nil && w.sent.fold != nil:
		return w.sent.fold.take(w.sent.part, reply)
	case w.sent != nil && w.sent.sub != "":
		u.c.conn.Push(reply)
		return false
	}
	return w.s != nil && w.s.Fill(reply)
}

// toKeep returns a reply as it can be kept. A large one has its buffer for itself.
func toKeep(reply []byte) []byte {
	if len(reply) > replyKept {
		return reply
	}
	return bytes.Clone(reply)
}

// take gives one reply to whom it belongs, and reports whether the client's writer has to be woken for it.
func (u *session) take(reply []byte) (due bool) {
	push := reply[0] == '>'
	u.mu.Lock()
	if word, count, ok := subscription(reply); ok && (push || !u.v3 && u.subscribing && (u.subs > 0 || count >= 0)) {
		if count >= 0 {
			u.subs = count
			if head := u.head(); head.sub == word {
				if head.left--; head.left == 0 {
					u.pop()
				}
			}
		}
		push = true
	}
	if push {
		u.mu.Unlock()
		u.c.conn.Push(reply)
		return false
	}
	for reply[0] != '-' && u.head().sub != "" {
		u.pop()
	}
	if len(u.waiting) == 0 {
		u.mu.Unlock()
		u.nc.Close() // a reply to nothing: the two sides do not agree any more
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
		due = u.answer(&w, toKeep(reply))
	}
	if last || refused {
		u.nc.Close() // the name leads to another server now; the next command dials it
	}
	return due
}

// refusesWrites reports whether a reply is a replica's to a write.
func refusesWrites(reply []byte) bool { return bytes.HasPrefix(reply, []byte("-READONLY ")) }

// head is what is known of the command whose reply is next.
func (u *session) head() *sentCommand {
	if len(u.waiting) == 0 || u.waiting[0].sent == nil {
		return &noCommand
	}
	return u.waiting[0].sent
}

var noCommand sentCommand

// pop takes the place of the next reply away.
func (u *session) pop() {
	if sent := u.waiting[0].sent; sent != nil {
		u.kept -= len(sent.raw)
	}
	u.waiting[0] = wait{}
	u.waiting = u.waiting[1:]
	if u.beyond > 0 {
		u.beyond--
		u.c.p.Budget(-placeBytes)
	}
	u.moved.Signal()
}

// subscription recognises what pub/sub sends: confirmations, with the number of subscriptions, and messages, for which the
// number is -1.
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
