package compat

import (
	"errors"
	"io"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/render"
)

// output is bytes to send. A message is shared with other clients, and accounted for by pubsub.Relay.
type output struct {
	bytes   []byte
	message bool
}

// write sends replies until the connection is closed.
func (c *conn) write() {
	defer func() {
		c.kill("")
		c.s.clients.remove(c)
		c.mu.Lock()
		c.memory.Free(&c.taken)
		for _, o := range c.ahead {
			if o.message {
				c.s.relay.Release(o.bytes)
			}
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
			if len(c.out.B)+len(c.ahead) == 0 {
				end := c.finishing && len(c.queue) == c.head
				reason := c.reason
				c.mu.Unlock()
				// If the reader goroutine is still running, it will exit soon and wake this goroutine again.
				if end && closed(c.readEnd) {
					c.linger(reason)
					return
				}
				break
			}
			next := output{bytes: c.out.B}
			if len(c.ahead) > 0 {
				next = c.ahead[0]
				c.ahead = slices.Delete(c.ahead, 0, 1)
			} else {
				c.out.B, c.spare, c.writing = c.spare[:0], nil, len(next.bytes)
			}
			c.mu.Unlock()
			buf := next.bytes
			err := c.send(buf)
			c.mu.Lock()
			switch {
			case next.message:
				c.messageBytes -= len(buf)
				c.s.relay.Release(buf)
			case cap(buf) <= memory.FreeBytes:
				c.writing, c.spare = c.writing-len(buf), buf[:0]
			default:
				c.writing -= len(buf)
				render.Recycle(buf)
			}
			c.wakeLocked()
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

// writeChunk is the most that is written under one deadline.
const writeChunk = 64 << 10

// send writes buf in chunks. To avoid setting a deadline for every reply, it renews the deadline only when less than three quarters of the
// timeout remain.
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

// linger half-closes the connection and briefly discards further input. Closing with unread input would send a reset, which can lose the
// last replies.
func (c *conn) linger(reason string) {
	if half, ok := c.nc.(interface{ CloseWrite() error }); ok && reason != "" {
		_ = half.CloseWrite()
		c.nc.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		_, _ = io.CopyN(io.Discard, c.nc, 1<<20)
	}
	c.kill("")
}

// flush wakes the goroutine that writes the client's replies.
func (c *conn) flush() { signal(c.wake) }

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

// start runs before each command, and starts the flush timer if a finished reply is waiting.
func (d *delayedFlush) start(c *conn) {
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
			c.flush()
		})
	}
}

// cancel stops the flush timer, because the reader goroutine is about to flush the replies itself.
func (d *delayedFlush) cancel() {
	d.due = false
	if d.armed.Load() && d.timer.Stop() {
		d.armed.Store(false)
	}
}
