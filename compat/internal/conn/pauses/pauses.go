// Package pauses finds the connections whose clients have left while the process was paused, as by SIGSTOP, swapping or
// the migration of a virtual machine. Such a client has timed out and gone on at another node. Its commands are still in
// the socket, and would overwrite newer values, or pop jobs that nobody reads.
package pauses

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/hostclock"
	"tercet.dev/tercet/internal/sys/sockbuf"
	"tercet.dev/tercet/internal/sys/tcpstate"
)

const (
	// Min is the shortest pause. After a shorter delay, a client that has closed its side may still wait for its replies.
	Min       = 2 * time.Second
	beatEvery = 250 * time.Millisecond
	// lateInput is how long after a pause input still counts as part of it. A paused kernel receives it only afterwards.
	lateInput = 250 * time.Millisecond
)

// A Watch notices the pauses of this process. Its methods may be called from any goroutine.
type Watch struct {
	origin time.Time
	// onPause is called once for each pause.
	onPause func(length time.Duration)
	// beat is when the process was last seen running, and woke when its last pause ended. Both count from origin, and
	// are 0 at first. mu serialises their changes.
	mu         sync.Mutex
	beat, woke atomic.Int64
}

// New returns a Watch, which notices nothing until Run is called.
func New(onPause func(length time.Duration)) *Watch {
	return &Watch{origin: hostclock.Monotonic(), onPause: onPause}
}

func (w *Watch) now() time.Duration { return hostclock.Monotonic().Sub(w.origin) }

// Run watches until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	w.noteRunning()
	for syncutil.Sleep(ctx, beatEvery) {
		w.noteRunning()
	}
}

func (w *Watch) noteRunning() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.now()
	if last := time.Duration(w.beat.Load()); last != 0 && now-last > Min {
		w.woke.Store(int64(now))
		w.onPause(now - last)
	}
	w.beat.Store(int64(now)) // last, so that whoever sees it also sees the pause
}

// A Conn is one connection's view of a Watch. It belongs to the goroutine that reads the connection.
type Conn struct {
	Watch *Watch
	// checked is the value of woke at the last check.
	checked int64
}

// Abandoned reports whether the input that was just read from nc arrived before a pause ended, from a client that has
// closed the connection. Without a new pause it makes no system call.
func (c *Conn) Abandoned(nc net.Conn) bool {
	w := c.Watch
	if last := time.Duration(w.beat.Load()); last != 0 && w.now()-last > Min {
		w.noteRunning() // this goroutine has woken before that of Run
	}
	woke := w.woke.Load()
	if woke == c.checked {
		return false
	}
	state := stateOf(nc)
	if w.now()-state.Idle > time.Duration(woke)+lateInput {
		c.checked = woke // otherwise more of the old input, and the close behind it, can still come
		return false
	}
	return state.Closed
}

func stateOf(nc net.Conn) tcpstate.State {
	state := tcpstate.Untold
	if socket, ok := sockbuf.Unwrap(nc).(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { state = tcpstate.Of(int(fd)) }) // it fails if this node has closed the connection
		}
	}
	return state
}

// Reset makes the close of a connection a TCP reset, so that a client that still reads knows that it gets no reply.
func Reset(nc net.Conn) {
	if tcp, ok := sockbuf.Unwrap(nc).(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // otherwise it is an ordinary close
	}
}
