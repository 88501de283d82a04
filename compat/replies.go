package compat

import (
	"context"
	"sync"

	"tercet.dev/tercet/compat/internal/cmdstats"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// slot is an element of a connection's reply queue. It reserves the position of one command's reply, so that replies are sent in command
// order.
type slot struct {
	c *conn
	// raw is an encoded reply. If it is nil, format formats the reply once the result arrives.
	raw    []byte
	format render.Func
	// run is the number of replies that this queue element stands for, if pipelined XADDs or XACKs were merged into one engine command. It
	// is 0 for an ordinary command.
	run int
	// formatRun writes the replies of n merged commands.
	formatRun func(w *resp.Buffer, n int, r *engine.Result, err error)
	v3        bool
	silent    bool
	ready     bool
	size      int
	behind    int // bytes that this completed reply holds while earlier replies are pending
	reply     raft.Reply
	err       error
	// after is a client-side cache invalidation to send right after the reply.
	after []byte
	// staged tracks the multi-part uploads of an oversized command. held is the memory, in bytes, reserved for a large
	// reply until it is complete.
	staged *staging
	held   int64
	stats  *cmdstats.Command
	// complete and reserve cache the method values s.finish and s.reserveResult, to avoid allocations per command.
	complete func(raft.Reply, error)
	reserve  func(context.Context, int64) bool
}

var slots = sync.Pool{New: func() any {
	s := new(slot)
	s.complete, s.reserve = s.finish, s.reserveResult
	return s
}}

// emit moves the reply in c.w to the output, or to the queue if earlier replies are pending.
func (c *conn) emit() {
	defer c.memory.Release(&c.held)
	if len(c.w.B) == 0 {
		return
	}
	c.stats.Replied(c.w.B, 1)
	if c.silence() {
		c.w.B = nil
		return
	}
	c.delayed.due = true
	c.mu.Lock()
	if len(c.queue) == c.head {
		c.noteLargeLocked(len(c.w.B))
		if len(c.out.B) == 0 && len(c.w.B) > memory.FreeBytes {
			c.out.B, c.w.B = c.w.B, c.out.B // swap the buffers to avoid copying a large reply
		} else {
			c.out.B = codec.Append(c.out.B, c.w.B)
		}
		c.accountLocked()
	} else {
		s := c.newSlot()
		s.raw, s.ready, s.stats = codec.Clone(c.w.B), true, nil
		c.queue = append(c.queue, s)
		s.keepLocked(len(s.raw))
	}
	c.mu.Unlock()
	c.w.B = c.w.B[:0]
	if cap(c.w.B) > 64<<10 {
		c.w.B = nil
	}
}

func (c *conn) replyError(text string) {
	c.w.Error(text)
	c.emit()
}

// silence reports whether CLIENT REPLY suppresses the current command's reply.
func (c *conn) silence() bool {
	if c.skipReply {
		c.skipReply = false
		return true
	}
	return c.noReply
}

// push sends an out-of-band message, ahead of any queued replies.
func (c *conn) push(p []byte) {
	c.mu.Lock()
	switch {
	case c.dead:
	case len(p) <= memory.LargeBytes:
		c.out.B = append(c.out.B, p...)
		c.accountLocked()
	case c.messageBytes > c.s.limits.OutputBytes+limits.LargeValueBytesMax:
		c.killLocked("output")
	default: // all subscribers share a large message
		c.s.relay.Retain(p)
		c.ahead = append(c.ahead, output{bytes: c.out.B}, output{bytes: p, message: true})
		c.writing, c.messageBytes, c.out.B = c.writing+len(c.out.B), c.messageBytes+len(p), nil
	}
	c.mu.Unlock()
	c.flush()
}

func (c *conn) newSlot() *slot {
	s := slots.Get().(*slot)
	s.c, s.stats = c, c.stats
	s.v3 = c.w.V3
	return s
}

// reserveReply appends an element to the reply queue for a reply that will arrive already encoded. after is sent right after that reply.
func (c *conn) reserveReply(after []byte) *slot {
	s := c.newSlot()
	s.silent, s.after = c.silence(), after
	c.mu.Lock()
	c.queue = append(c.queue, s)
	c.mu.Unlock()
	return s
}

// drainLocked moves the completed replies at the head of the queue to the output.
func (c *conn) drainLocked() {
	moved := false
	for c.head < len(c.queue) && c.queue[c.head].ready {
		s := c.queue[c.head]
		c.queue[c.head] = nil
		c.head++
		moved = true
		before := len(c.out.B)
		switch {
		case s.silent:
		case len(s.raw) > memory.LargeBytes && len(c.out.B) == 0:
			c.out.B = s.raw
		case s.format == nil || s.raw != nil:
			c.out.B = codec.Append(c.out.B, s.raw)
		default:
			c.out.V3 = s.v3
			if s.run > 0 {
				s.formatRun(&c.out, s.run, &s.reply.Result, s.err)
			} else {
				render.Outcome(&c.out, s.format, &s.reply.Result, s.err)
			}
		}
		s.stats.Replied(c.out.B[before:], max(s.run, 1))
		c.out.B = append(c.out.B, s.after...)
		c.behind -= s.behind
		if s.format != nil {
			c.pending -= max(s.run, 1)
			c.pendingBytes -= s.size
		}
		*s = slot{complete: s.complete, reserve: s.reserve}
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

// accountLocked charges the buffered output to the budget, and disconnects a client that exceeds its output limit or the budget.
func (c *conn) accountLocked() {
	if c.dead {
		// The connection is closed, so drop its output uncharged: its memory is returned to the budget only once, by the writer goroutine.
		c.out.B = nil
		return
	}
	held := len(c.out.B) + c.writing + c.behind
	if c.large = min(c.large, held); held > c.s.limits.OutputBytes+c.upWhole+c.large {
		c.out.B = nil
		c.killLocked("output")
		return
	}
	want := 0
	if held > memory.FreeBytes {
		want = (held + memory.FreeBytes - 1) / memory.FreeBytes * memory.FreeBytes
	}
	if want != c.taken.Bytes() && !c.memory.ResizeOutput(&c.taken, want, c.large > 0) {
		c.out.B = nil
		c.killLocked("memory")
	}
}

// noteLargeLocked counts a reply above memory.LargeBytes as large output. Call it with each reply's size, before accountLocked.
func (c *conn) noteLargeLocked(reply int) {
	if reply > memory.LargeBytes {
		c.large += reply
	}
}

// awaitLarge waits until the client has read its large replies, so that the node holds only one at a time for it. The write timeout bounds
// the wait.
func (c *conn) awaitLarge() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.dead && c.large > memory.LargeBytes && len(c.out.B)+c.writing > memory.LargeBytes {
		c.flush()
		c.waitLocked()
	}
}

// slotBytes is the memory overhead of a queued reply.
const slotBytes = 128

// keepLocked charges a completed reply of n bytes to the client's output limit and the memory budget while the reply waits in the queue.
func (s *slot) keepLocked(n int) {
	s.behind = n + slotBytes
	s.c.behind += s.behind
	s.c.noteLargeLocked(len(s.raw))
	s.c.accountLocked()
}

func (s *slot) finish(r raft.Reply, err error) {
	s.staged.end(err != nil || r.Code != errs.OK)
	if err == nil && r.Stream != nil {
		if entries := render.Unloaded(r.Stream.InParts()); len(entries) > 0 {
			go s.completeLater(r, entries)
			return
		}
	}
	s.done(r, err)
}

// reserveResult implements raft.Proposal.Reserve. A result that does not fit the budget first waits
// until the client has read the earlier ones, so that a pipeline exceeds the budget by only one.
func (s *slot) reserveResult(kept context.Context, bytes int64) bool {
	c := s.c
	if c.memory.TryReserve(&s.held, bytes) {
		return true
	}
	defer context.AfterFunc(kept, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.wakeLocked()
	})()
	return s.awaitTurn(kept, memory.LargeBytes) && c.memory.ReserveReply(kept, &s.held, bytes)
}

// done stores a command's result in this element of the reply queue, and wakes the writer goroutine if no earlier reply is pending.
func (s *slot) done(r raft.Reply, err error) {
	c := s.c
	c.noteWrite(&r, err)
	// Encode a large reply here, without the connection's lock, so as not to block the Raft apply goroutine on that lock. This code never
	// runs on the apply goroutine itself: a result this large is stored as an upload, which another goroutine reads back.
	if s.held > 0 || render.ContentBytes(r.Stream) > 2*memory.LargeBytes {
		w := resp.Buffer{V3: s.v3, OnError: c.s.counts.errors.add}
		render.Outcome(&w, s.format, &r.Result, err)
		s.raw, r.Result = w.B, engine.Result{}
	}
	c.mu.Lock()
	s.reply, s.err, s.ready = r, err, true
	s.keepLocked(len(s.raw) + render.ContentBytes(r.Stream))
	c.memory.Release(&s.held)
	first := c.queue[c.head] == s
	c.wakeLocked()
	c.mu.Unlock()
	if first {
		c.flush()
	}
}

// awaitTurn waits until this reply is first in the queue and at most untaken bytes of output are unsent. It returns false if the connection
// is closed. Whoever ends ctx must wake the connection.
func (s *slot) awaitTurn(ctx context.Context, untaken int) bool {
	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.dead && ctx.Err() == nil && (c.queue[c.head] != s || len(c.out.B)+c.writing > untaken) {
		c.flush()
		c.waitLocked()
	}
	return !c.dead
}

// noteWrite records, for WAIT, how many zones hold the client's last write.
func (c *conn) noteWrite(r *raft.Reply, err error) {
	if err != nil || r.Zones == 0 { // an empty poll writes no log entry
		return
	}
	c.lastZones.Store(int32(r.Zones))
	c.wrote.Store(true)
}

// submit proposes a command asynchronously and reserves the next position in the reply queue. staged holds the command's uploads, if any.
// room is the number of bytes of the pipeline limit to reserve for a large reply.
func (c *conn) submit(cmd []byte, format render.Func, staged *staging, room int) {
	s := c.newSlot()
	s.format, s.silent, s.staged = format, c.silence(), staged
	c.beforeWrite()
	c.enqueue(s, len(cmd)+room)
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout, Reserve: s.reserve}, s.complete)
}

// passOn sends the commands that this connection has buffered for batching: merged XADDs or XACKs and queued scripts go to the leader, and
// forwarded commands to the upstream server.
func (c *conn) passOn() {
	c.sendRun()
	if c.up != nil {
		c.up.Flush()
	}
}

// beforeWrite must be called before submitting a write that may delete entries. It waits for any read of entries in flight, which may need
// to be continued or retried and must not see the deletion.
func (c *conn) beforeWrite() {
	if c.reading {
		c.reading = !c.settle()
		return
	}
	c.passOn() // enqueue may block until buffered commands have their replies
}

// enqueue waits until the pipeline has room for a command of size bytes, then appends s to the queue.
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

// settle waits until all submitted commands have completed. It returns false if the connection is closed.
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

func (c *conn) hasInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drainLocked()
	return c.head < len(c.queue)
}
