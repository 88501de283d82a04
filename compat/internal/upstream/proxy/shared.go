package proxy

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"tercet.dev/tercet/compat/resp"
)

// relays are the connections to the upstream that clients share.
type relays struct {
	mu   sync.Mutex
	open map[relayKey]*relay
}

type relayKey struct {
	v3 bool
	n  uint64
}

const (
	// RelayCount is the number of shared upstream connections per RESP version. One can be filled while the upstream works on the other.
	RelayCount = 2
	// relayLarge limits the commands and replies on a shared connection. A client with larger ones gets its own session.
	relayLarge = 64 << 10
	// relayBuffer limits the unsent bytes of a shared upstream connection. Beyond it, clients block.
	relayBuffer = 1 << 20
)

// relay is an upstream connection shared by the clients whose commands need no connection state. The commands that one client sent together
// are forwarded as a batch, which takes one position in that client's reply queue. Each write to the upstream carries the batches of all
// clients since the previous write.
type relay struct {
	p     *Pool
	ready chan struct{} // closed when the dial has finished; err has its result
	err   error
	nc    net.Conn
	wake  chan struct{} // wakes the writer

	login login

	mu      sync.Mutex
	moved   sync.Cond
	out     []byte // commands not yet sent to the upstream
	waiting []relayWait
	clients int
	// ending is set when no more commands are taken; the connection is closed when all are answered.
	ending, closed bool
	// owed and heard detect an unresponsive upstream. owed is set if a reply was outstanding at the last check, and heard if data has
	// arrived since. Only the goroutine that reads replies uses them.
	owed, heard bool
}

// relayWait is a batch of one client's commands that await replies on a shared upstream connection.
type relayWait struct {
	c    *Client
	s    Reply // position in the client's reply queue for the replies; nil to discard them
	left int   // number of replies still to come
}

// sharedRun is a batch of commands that are adjacent in the client's read buffer and will be sent together over a shared upstream
// connection.
type sharedRun struct {
	at    *relay
	slot  Reply
	raw   []byte // the commands' bytes in the client's read buffer; nil if there are none
	count int
}

// MayShare reports whether a command that needs no connection state can be sent over a shared upstream connection. raw is the command as
// the client sent it.
func (c *Client) MayShare(raw []byte) bool {
	return !c.own && !c.p.Clustered() && !c.large.Load() && raw[0] == '*' && len(raw) <= relayLarge
}

// StopSharing gives the client its own upstream connection from its next command on. Any goroutine may call it.
func (c *Client) StopSharing() { c.large.Store(true) }

// Share adds a command to the client's next batch for the shared upstream connection. raw must stay valid until Flush.
func (c *Client) Share(raw []byte) {
	r := &c.shared
	if r.raw != nil && cap(r.raw)-len(r.raw) == cap(raw) { // this command directly follows the batch in the read buffer
		r.raw = r.raw[:len(r.raw)+len(raw)]
		r.count++
		return
	}
	c.conn.PassOn()
	r.slot, r.raw, r.count = c.conn.NextReply(nil), raw, 1
}

// sendShared sends the client's batch of commands over the shared upstream connection.
func (c *Client) sendShared() {
	r := &c.shared
	if r.raw == nil {
		return
	}
	r.slot.Expect(r.count)
	var err error
	for r.at == nil || !r.at.take(r.raw, relayWait{c, r.slot, r.count}) {
		c.leaveShared()
		if r.at, err = c.p.relays.join(c.p, relayKey{c.conn.V3(), c.id % RelayCount}); err != nil {
			break
		}
	}
	if err == nil {
		c.p.Passed(r.count)
	} else {
		c.p.Refused(r.count)
		if r.slot.Add(bytes.Repeat([]byte("-"+c.unreachableText(err)+"\r\n"), r.count), true) {
			c.conn.Flush()
		}
	}
	r.slot, r.raw = nil, nil
}

// leaveShared detaches the client from its shared upstream connection, which closes when its last client leaves.
func (c *Client) leaveShared() {
	r := c.shared.at
	if r == nil {
		return
	}
	c.shared.at = nil
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clients--
	if r.clients == 0 {
		r.endLocked()
	}
}

// join returns the shared upstream connection for key, dialling it if needed. Concurrent callers share one dial and its result.
func (rs *relays) join(p *Pool, key relayKey) (*relay, error) {
	rs.mu.Lock()
	r := rs.open[key]
	if r != nil && r.join() {
		rs.mu.Unlock()
		<-r.ready
		if r.err != nil {
			return nil, r.err
		}
		return r, nil
	}
	r = &relay{p: p, ready: make(chan struct{}), wake: make(chan struct{}, 1), clients: 1}
	r.moved.L = &r.mu
	if rs.open == nil {
		rs.open = make(map[relayKey]*relay)
	}
	rs.open[key] = r
	rs.mu.Unlock()
	defer close(r.ready)
	if r.err = r.dial(key.v3); r.err != nil {
		return nil, r.err
	}
	return r, nil
}

func (r *relay) join() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ending || r.closed {
		return false
	}
	r.clients++
	return true
}

func (r *relay) dial(v3 bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), DialTimeout)
	defer cancel()
	nc, err := r.p.Upstream.Session(ctx, "", respVersion(v3), noDatabase)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.closed = true
		return err
	}
	r.nc = nc
	r.login.begin(ctx, r.p)
	r.p.Group.Go(r.write)
	r.p.Group.Go(r.receive)
	return nil
}

// endLocked stops accepting commands and allows a short time for outstanding replies.
func (r *relay) endLocked() {
	if r.ending || r.closed {
		return
	}
	r.ending = true
	if len(r.waiting) == 0 {
		r.nc.Close()
	} else {
		_ = r.nc.SetReadDeadline(time.Now().Add(linger))
	}
}

// take buffers commands and registers w for their replies. It returns false, without sending, if the relay is closing.
func (r *relay) take(raw []byte, w relayWait) bool {
	r.login.renew(r.p, func(auth []byte) { r.enqueue(auth, relayWait{left: 1}) })
	return r.enqueue(raw, w)
}

func (r *relay) enqueue(raw []byte, w relayWait) bool {
	r.mu.Lock()
	for len(r.out) >= relayBuffer && !r.closed {
		r.moved.Wait()
	}
	if r.closed || r.ending {
		r.mu.Unlock()
		return false
	}
	first := len(r.out) == 0
	r.out = append(r.out, raw...)
	r.waiting = append(r.waiting, w)
	r.mu.Unlock()
	if first {
		r.wakeWriter()
	}
	return true
}

func (r *relay) wakeWriter() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// write sends the buffered commands until the connection is closed.
func (r *relay) write() {
	var spare []byte
	for range r.wake {
		// Yield, so that other runnable clients can add their commands to this write.
		runtime.Gosched()
		r.mu.Lock()
		if r.closed {
			r.mu.Unlock()
			return
		}
		buf := r.out
		r.out = spare[:0]
		r.moved.Broadcast()
		r.mu.Unlock()
		_ = r.nc.SetWriteDeadline(time.Now().Add(r.p.WriteTimeout))
		if _, err := r.nc.Write(buf); err != nil {
			r.nc.Close() // the reading goroutine then reports the failure to the clients
		}
		spare = buf
		if cap(spare) > 2*sendBuffer {
			spare = nil
		}
	}
}

// shouldClose is called at each read timeout. It returns true if the shared connection is shutting down, or if a reply has been outstanding
// and no data has arrived since the previous call. That detects a dead upstream machine, for which TCP alone needs 15 minutes.
func (r *relay) shouldClose() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ending {
		return true
	}
	if r.owed && !r.heard {
		r.p.Log.Warn("the upstream stopped responding; reconnecting", "upstream", r.p.Upstream.String())
		return true
	}
	r.owed, r.heard = len(r.waiting) > 0, false
	_ = r.nc.SetReadDeadline(time.Now().Add(r.p.Silence))
	return false
}

// receive hands out replies until the connection ends.
func (r *relay) receive() {
	r.shouldClose()
	var scan resp.Scanner
	buf := replyBuffer{p: r.p, size: sendBuffer}
	for {
		used, cause := r.deliver(&scan, buf.b)
		if cause == nil {
			cause = buf.room(used)
		}
		if cause != nil {
			break
		}
		got, cause := buf.read(r.nc)
		r.heard = r.heard || got > 0
		if cause != nil && (!errors.Is(cause, os.ErrDeadlineExceeded) || r.shouldClose()) {
			break
		}
	}
	buf.account(buf.size)
	r.nc.Close()
	r.mu.Lock()
	r.closed = true
	rest := r.waiting
	r.waiting, r.out = nil, nil
	r.moved.Broadcast()
	r.mu.Unlock()
	r.wakeWriter()
	for _, w := range rest {
		if w.s != nil {
			w.s.Add(bytes.Repeat([]byte(errOutcomeUnknown), w.left), true)
			w.c.conn.Flush()
		}
	}
}

// deliver passes the complete replies in buf to the clients that await them, and returns the number of bytes consumed.
func (r *relay) deliver(scan *resp.Scanner, buf []byte) (used int, err error) {
	for {
		r.mu.Lock()
		if len(r.waiting) == 0 {
			// No command awaits a reply. Close the connection if it is shutting down, or if unexpected data shows that it is out of sync.
			if r.ending || used < len(buf) {
				err = net.ErrClosed
			}
			r.mu.Unlock()
			return used, err
		}
		w := r.waiting[0]
		r.mu.Unlock()
		from, large, moved := used, false, false
		for w.left > 0 {
			n, err := scan.Reply(buf[used:])
			if err != nil {
				return used, err
			}
			if n == 0 {
				break
			}
			large = large || n > relayLarge
			moved = moved || refusesWrites(buf[used:])
			used += n
			w.left--
		}
		if used == from {
			return used, nil
		}
		r.mu.Lock()
		if moved {
			r.endLocked() // after READONLY, the next command dials the new primary
		}
		if w.left > 0 {
			r.waiting[0].left = w.left
		} else {
			r.waiting[0] = relayWait{}
			r.waiting = r.waiting[1:]
		}
		r.mu.Unlock()
		if w.s == nil {
			r.login.answered(r.p, buf[from:used])
			continue
		}
		c := w.c
		if large {
			c.large.Store(true)
		}
		if w.s.Add(buf[from:used], w.left == 0) {
			c.conn.Flush()
		}
	}
}

// RelayStatus describes a shared connection.
type RelayStatus struct {
	Conn net.Conn
	// Waiting counts the replies that are due.
	Waiting int
	// NextLogin is the time until the connection authenticates again.
	NextLogin time.Duration
}

// Relays describes the shared RESP2 connections by number, so that tests can wait for a state.
func (p *Pool) Relays() (out [RelayCount]RelayStatus) {
	p.relays.mu.Lock()
	defer p.relays.mu.Unlock()
	for n := range out {
		r := p.relays.open[relayKey{n: uint64(n)}]
		if r == nil {
			continue
		}
		r.mu.Lock()
		out[n] = RelayStatus{Conn: r.nc, NextLogin: r.login.left()}
		for _, w := range r.waiting {
			out[n].Waiting += w.left
		}
		r.mu.Unlock()
	}
	return out
}
