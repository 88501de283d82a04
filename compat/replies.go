package compat

import (
	"sync"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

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
	c.delayed.due = true
	c.mu.Lock()
	if len(c.queue) == c.head {
		c.noteLargeLocked(len(c.w.B))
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
		case len(s.raw) > largeBytes && len(c.out.B) == 0:
			c.out.B = s.raw
		case s.word == nil || s.raw != nil:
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
	if c.large = min(c.large, held); held > c.s.limits.OutputBytes+c.upWhole+c.large {
		c.out.B = nil
		c.killLocked("output")
		return
	}
	want := 0
	if held > outFree {
		want = (held + outFree - 1) / outFree * outFree
	}
	if want != c.taken.bytes && !c.taken.resize(c.s, want, c.large > 0) {
		c.out.B = nil
		c.killLocked("memory")
	}
}

// noteLargeLocked is told the size of each reply before it is counted.
func (c *conn) noteLargeLocked(reply int) {
	if reply > largeBytes {
		c.large += reply
	}
}

// awaitLarge waits until the client has taken its large replies, so that it makes the node hold one at a time. The write timeout bounds
// the wait.
func (c *conn) awaitLarge() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.dead && c.large > largeBytes && len(c.out.B)+c.writing > largeBytes {
		c.flush()
		c.waitLocked()
	}
}

// slotBytes is what a reply that waits for its turn takes beside its bytes, and each entry in it.
const slotBytes = 128

// keepLocked counts what a reply holds that is there before its turn.
func (s *slot) keepLocked(n int) {
	s.behind = n + slotBytes
	s.c.behind += s.behind
	s.c.noteLargeLocked(len(s.raw))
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
	// A large reply is encoded here, without the connection's lock, for which the apply goroutine may wait. Its result was wrapped, so
	// this is another goroutine.
	if contentBytes(r.Stream) > 2*largeBytes {
		w := resp.Buffer{V3: s.v3, OnError: s.c.s.counts.errors.add}
		wordOutcome(&w, s.word, &r.Result, err)
		s.raw, r.Result = w.B, engine.Result{}
	}
	s.done(r, err)
}

// done completes the slot.
func (s *slot) done(r raft.Reply, err error) {
	c := s.c
	c.noteWrite(&r, err)
	c.mu.Lock()
	held := len(s.raw)
	if s.held == 0 { // else its entries have a budget of their own
		held += contentBytes(r.Stream)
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
