package replies

import (
	"io"
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/internal/syncutil"
)

// output is bytes to send. A message is shared with other clients, and accounted for by pubsub.Relay.
type output struct {
	bytes   []byte
	message bool
}

// Serve sends replies until the connection is closed.
func (q *Queue) Serve() {
	defer func() {
		q.Kill("")
		q.observer.Closed()
		q.mu.Lock()
		if q.stall.timer != nil {
			q.stall.timer.Stop()
		}
		q.memory.Free(&q.taken)
		q.memory.RemoveSubscriber()
		for _, o := range q.ahead {
			if o.message {
				q.config.Relay.Release(o.bytes)
			}
		}
		q.mu.Unlock()
	}()
	for range q.wake {
		for {
			q.mu.Lock()
			if q.dead {
				q.mu.Unlock()
				return
			}
			q.drainLocked()
			if len(q.out.B)+len(q.ahead) == 0 {
				end := q.finishing && len(q.queue) == q.head
				reason := q.reason
				q.mu.Unlock()
				// If the reader goroutine is still running, it will exit soon and wake this goroutine again.
				if end && q.readEnded.Load() {
					q.observer.Closing()
					q.linger(reason)
					return
				}
				break
			}
			next := output{bytes: q.out.B}
			if len(q.ahead) > 0 {
				next = q.ahead[0]
				q.ahead = slices.Delete(q.ahead, 0, 1)
			} else {
				q.out.B, q.spare, q.writing = q.spare[:0], nil, len(next.bytes)
			}
			buf, at := next.bytes, q.sent
			q.watchStallLocked()
			q.mu.Unlock()
			err := q.send(buf, at)
			q.mu.Lock()
			q.stall.sending = false
			q.sent += int64(len(buf))
			switch {
			case next.message:
				q.messageBytes -= len(buf)
				q.memory.SetShared(q.messageBytes)
				q.config.Relay.Release(buf)
			case cap(buf) <= memory.FreeBytes:
				q.writing, q.spare = q.writing-len(buf), buf[:0]
			default:
				q.writing -= len(buf)
				render.Recycle(buf)
			}
			q.wakeLocked()
			q.accountLocked()
			q.mu.Unlock()
			if err != nil {
				return
			}
		}
	}
}

// writeChunk is how much a client must read within the write timeout.
const writeChunk = 64 << 10

// send writes buf, which begins at that position of the output, in chunks.
func (q *Queue) send(buf []byte, at int64) error {
	for len(buf) > 0 {
		n := min(len(buf), writeChunk)
		switch {
		case n < len(buf) || !q.observer.WantsAck():
		case n > 1:
			n--
		default:
			q.observer.AwaitSent()
		}
		at += int64(n)
		q.observer.Writing(at)
		if _, err := q.socket.Write(buf[:n]); err != nil {
			return err
		}
		q.stall.advance()
		q.observer.Written(at)
		q.config.OnWrite(n)
		buf = buf[n:]
	}
	return nil
}

// linger half-closes the connection and briefly discards further input. Closing with unread input would send a reset, which can lose the
// last replies.
func (q *Queue) linger(reason string) {
	if half, ok := q.socket.Writer.(interface{ CloseWrite() error }); ok && reason != "" {
		_ = half.CloseWrite()
		q.nc.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		_, _ = io.CopyN(io.Discard, q.nc, 1<<20)
	}
	q.Kill("")
}

// Flush wakes the goroutine that writes the client's replies.
func (q *Queue) Flush() {
	syncutil.Signal(q.wake)
}

// flushDelay is how long a finished reply may be held back to share a write with later replies of its pipeline.
const flushDelay = time.Millisecond

// delayedFlush is a timer that sends finished replies after flushDelay, even if the next command of the pipeline is still waiting. It is
// owned by the goroutine that reads commands.
type delayedFlush struct {
	// due is set when a reply is buffered and the writer goroutine has not been woken to send it.
	due   bool
	timer *time.Timer
	armed atomic.Bool
}

// FlushSoon runs before the reader may wait, and starts the flush timer if a finished reply is waiting.
func (q *Queue) FlushSoon() {
	d := &q.delayed
	if !d.due {
		return
	}
	d.due = false
	switch {
	case d.armed.Swap(true):
	case d.timer != nil:
		d.timer.Reset(flushDelay)
	default:
		d.timer = time.AfterFunc(flushDelay, func() {
			d.armed.Store(false)
			q.Flush()
		})
	}
}

// EndPipeline sends the finished replies, because the reader has run all the commands that it has
// read. If nothing else is queued it writes them itself, and wakes the writer only for what the socket
// does not take at once.
func (q *Queue) EndPipeline() {
	d := &q.delayed
	d.due = false
	if d.armed.Load() && d.timer.Stop() {
		d.armed.Store(false)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.drainLocked()
	idle := q.head == len(q.queue) && q.writing+q.messageBytes == 0
	if idle && len(q.out.B) > 0 && cap(q.out.B) <= memory.FreeBytes && !q.observer.WantsAck() {
		q.observer.Writing(q.sent + int64(len(q.out.B)))
		if n := q.socket.tryWrite(q.out.B); n > 0 {
			q.sent += int64(n)
			q.observer.Written(q.sent)
			q.config.OnWrite(n)
			q.out.B = append(q.out.B[:0], q.out.B[n:]...)
		}
	}
	if len(q.out.B) > 0 {
		q.Flush()
	}
}
