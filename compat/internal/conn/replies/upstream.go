package replies

import "tercet.dev/tercet/compat/internal/upstream/proxy"

// OnBacklog sets the function to call when replies from a shared upstream connection pile up.
func (q *Queue) OnBacklog(f func()) { q.onBacklog = f }

// Recheck implements proxy.Conn.
func (q *Queue) Recheck() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wakeLocked()
}

// AwaitRoom implements proxy.Conn.
func (q *Queue) AwaitRoom(next proxy.Reply, from proxy.Receiver) {
	waited := false
	q.mu.Lock()
	for {
		// Move completed replies to the output here, because the writer goroutine cannot while it is blocked in a write.
		q.drainLocked()
		if q.dead || q.head == len(q.queue) {
			break
		}
		// Wait until the client's buffered replies are below half the output limit. If the awaited reply (next) is first in the queue, that
		// needs the client to read; otherwise it needs the earlier replies to complete. Do not wait if the first queued reply must come
		// over this same upstream connection, as after a redirection, because that would deadlock.
		first := q.queue[q.head] == next
		held := q.behind
		if first {
			held = len(q.out.B) + q.writing
		}
		if held <= q.config.OutputBytes/2 || !first && from.Owes(q.queue[q.head]) {
			break
		}
		waited = true
		from.SetUntaken(first)
		q.Flush()
		q.waitLocked()
	}
	q.mu.Unlock()
	if waited {
		from.SetUntaken(false)
	}
}

// Fill stores the upstream server's reply in this element of the client's reply queue. It reports whether the caller must wake the
// goroutine that writes to the client.
func (s *Slot) Fill(raw []byte) bool {
	q := s.q
	q.mu.Lock()
	s.raw, s.size, s.ready = raw, len(raw), true
	q.allowLocked(len(raw))
	s.keepLocked(len(raw))
	first := q.head < len(q.queue) && q.queue[q.head] == s
	if q.waiting {
		q.changed.Broadcast()
	}
	q.mu.Unlock()
	return first
}

// Expect implements proxy.Reply.
func (s *Slot) Expect(n int) {
	q := s.q
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.upDue > 0 && q.upDue+n > proxy.Ahead && !q.dead {
		q.waitLocked()
	}
	q.upDue += n
	s.run = n
}

// Add appends replies from a shared upstream connection to this element of the client's reply queue; last says that no more follow. It
// reports whether the caller must wake the goroutine that writes to the client.
func (s *Slot) Add(raw []byte, last bool) bool {
	q := s.q
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.dead {
		return false
	}
	first := q.queue[q.head] == s
	if first {
		// These replies are first in the queue, so write them straight to the output.
		q.out.B = append(append(q.out.B, s.raw...), raw...)
		s.raw = nil
		q.behind -= s.behind
		s.behind = 0
	} else {
		s.raw = append(s.raw, raw...)
		s.behind += len(raw)
		q.behind += len(raw)
	}
	q.allowLocked(len(raw))
	q.accountLocked()
	if len(q.out.B)+q.writing+q.behind > q.config.OutputBytes/2 {
		q.onBacklog() // a slow client needs its own upstream connection for backpressure
	}
	s.ready = last
	if last {
		q.upDue -= s.run
		q.wakeLocked()
	}
	return first
}

// allowLocked raises the output limit for an upstream reply of n bytes. A single reply must be allowed to exceed the limit, or it could
// never be read.
func (q *Queue) allowLocked(n int) {
	half := q.config.OutputBytes / 2
	switch {
	case n > half:
		q.upWhole = max(q.upWhole, n)
	case len(q.out.B)+q.writing+q.behind <= half:
		q.upWhole = 0
	}
}
