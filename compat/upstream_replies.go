package compat

import (
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/resp"
)

// proxied adapts a client connection to proxy.Conn.
type proxied struct{ c *conn }

func (p proxied) V3() bool { return p.c.w.V3 }

func (p proxied) Refuse(text string) { p.c.refuseInMulti(text) }

func (p proxied) PassOn() { p.c.passOn() }

func (p proxied) Settle() bool { return p.c.settle() }

func (p proxied) Push(message []byte) { p.c.push(message) }

func (p proxied) Reserve(held *int64, n int64) error { return p.c.memory.Reserve(held, n) }

func (p proxied) Release(held *int64) { p.c.memory.Release(held) }

func (p proxied) Flush() { p.c.flush() }

func (p proxied) Close() { p.c.kill("upstream") }

func (p proxied) Respond(write func(w *resp.Buffer)) {
	write(&p.c.w)
	p.c.emit()
}

func (p proxied) Place(after []byte) proxy.Reply { return p.c.reserveReply(after) }

func (p proxied) Recheck() {
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	p.c.wakeLocked()
}

func (p proxied) AwaitRoom(next proxy.Reply, from proxy.Receiver) {
	c := p.c
	waited := false
	c.mu.Lock()
	for {
		// Move completed replies to the output here, because the writer goroutine cannot while it is blocked in a write.
		c.drainLocked()
		if c.dead || c.head == len(c.queue) {
			break
		}
		// Wait until the client's buffered replies are below half the output limit. If the awaited reply (next) is first in the queue, that
		// needs the client to read; otherwise it needs the earlier replies to complete. Do not wait if the first queued reply must come
		// over this same upstream connection, as after a redirection, because that would deadlock.
		first := c.queue[c.head] == next
		held := c.behind
		if first {
			held = len(c.out.B) + c.writing
		}
		if held <= c.s.limits.OutputBytes/2 || !first && from.Owes(c.queue[c.head]) {
			break
		}
		waited = true
		from.SetUntaken(first)
		c.flush()
		c.waitLocked()
	}
	c.mu.Unlock()
	if waited {
		from.SetUntaken(false)
	}
}

// Fill stores the upstream server's reply in this element of the client's reply queue. It reports whether the caller must wake the
// goroutine that writes to the client.
func (s *slot) Fill(raw []byte) bool {
	c := s.c
	c.mu.Lock()
	s.raw, s.size, s.ready = raw, len(raw), true
	c.allowLocked(len(raw))
	s.keepLocked(len(raw))
	first := c.head < len(c.queue) && c.queue[c.head] == s
	if c.waiting {
		c.changed.Broadcast()
	}
	c.mu.Unlock()
	return first
}

// Expect implements proxy.Reply.
func (s *slot) Expect(n int) {
	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.upDue > 0 && c.upDue+n > proxy.Ahead && !c.dead {
		c.waitLocked()
	}
	c.upDue += n
	s.run = n
}

// Add appends replies from a shared upstream connection to this element of the client's reply queue; last says that no more follow. It
// reports whether the caller must wake the goroutine that writes to the client.
func (s *slot) Add(raw []byte, last bool) bool {
	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dead {
		return false
	}
	first := c.queue[c.head] == s
	if first {
		// These replies are first in the queue, so write them straight to the output.
		c.out.B = append(append(c.out.B, s.raw...), raw...)
		s.raw = nil
		c.behind -= s.behind
		s.behind = 0
	} else {
		s.raw = append(s.raw, raw...)
		s.behind += len(raw)
		c.behind += len(raw)
	}
	c.allowLocked(len(raw))
	c.accountLocked()
	if len(c.out.B)+c.writing+c.behind > c.s.limits.OutputBytes/2 {
		c.up.StopSharing() // a slow client needs its own upstream connection for backpressure
	}
	s.ready = last
	if last {
		c.upDue -= s.run
		c.wakeLocked()
	}
	return first
}

// allowLocked raises the output limit for an upstream reply of n bytes. A single reply must be allowed to exceed the limit, or it could
// never be read.
func (c *conn) allowLocked(n int) {
	half := c.s.limits.OutputBytes / 2
	switch {
	case n > half:
		c.upWhole = max(c.upWhole, n)
	case len(c.out.B)+c.writing+c.behind <= half:
		c.upWhole = 0
	}
}
