package peer

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/sys/tlsbatch"
)

// readBuffer is the size of a connection's read buffer. Bodies larger than it are read straight into their own memory.
const readBuffer = 64 << 10

// errSilent and errStalled close connections whose other end has stopped sending or reading.
var (
	errSilent  = &timeoutError{"read timed out"}
	errStalled = &timeoutError{"write timed out"}
	errLinger  = errors.New("closed by this node")
)

type timeoutError struct{ text string }

func (e *timeoutError) Error() string   { return e.text }
func (e *timeoutError) Timeout() bool   { return true }
func (e *timeoutError) Temporary() bool { return true }

// wire is the framing layer of an established connection: a reader, and a writer that sends its whole queue in one call. It belongs to
// exactly one Conn (outgoing) or Session (incoming).
type wire struct {
	nc net.Conn
	br *bufio.Reader
	// vectored is set if nc supports vectored writes.
	vectored bool
	// gathers is set if the writer yields before each write, to batch the small frames of many goroutines.
	gathers bool

	// done is closed when the connection has ended. mu.err is set before that, and onEnd, if set, is called after.
	done  chan struct{}
	onEnd func()

	// heard is when bytes last arrived, in monotonic nanoseconds since the mesh was created.
	heard atomic.Int64
	clock func() int64
	// nodeHeard points to the time when bytes last arrived on any of the node's connections. It is nil before the handshake.
	nodeHeard atomic.Pointer[atomic.Int64]
	// writing is when the write in progress began, 0 when none is.
	writing atomic.Int64
	// silence is how long the connection may receive nothing before it is closed, and stall how long one write may take.
	silence, stall time.Duration

	mu struct {
		sync.Mutex
		cond  *sync.Cond // signalled when queue grows, shrinks, or the connection ends
		queue [][]byte
		bytes int
		err   error
		ended bool
		drain bool // close the connection once the queue is written
	}
}

func newWire(nc net.Conn, clock func() int64, silence, stall time.Duration) *wire {
	w := &wire{nc: nc, done: make(chan struct{}), clock: clock, silence: silence, stall: stall}
	_, w.vectored = nc.(*net.TCPConn)
	w.br = bufio.NewReaderSize(activityReader{w}, readBuffer)
	w.mu.cond = sync.NewCond(&w.mu)
	w.heard.Store(clock())
	return w
}

// activityReader is a reader that records when bytes arrive.
type activityReader struct{ w *wire }

func (h activityReader) Read(p []byte) (int, error) {
	n, err := h.w.nc.Read(p)
	if n > 0 {
		now := h.w.clock()
		h.w.heard.Store(now)
		if also := h.w.nodeHeard.Load(); also != nil {
			also.Store(now)
		}
	}
	return n, err
}

// send queues a frame. It never blocks; the caller bounds what it has outstanding. It fails when the connection has
// ended or the frame is too large.
func (w *wire) send(kind Kind, flags uint8, shard uint16, request uint64, body [][]byte) error {
	// Encode before locking, because the checksum of a large body is slow.
	vec, n, err := appendFrame(nil, kind, flags, shard, request, body)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.ended || w.mu.drain {
		return w.endedErr()
	}
	w.mu.queue = append(w.mu.queue, vec...)
	w.mu.bytes += n
	w.mu.cond.Broadcast()
	return nil
}

func (w *wire) endedErr() error { return cmp.Or(w.mu.err, errLinger) }

// sendWait queues a frame with backpressure: it first waits until at most room bytes are queued.
func (w *wire) sendWait(kind Kind, flags uint8, shard uint16, request uint64, body [][]byte, room int) error {
	w.mu.Lock()
	for !w.mu.ended && !w.mu.drain && w.mu.bytes > room {
		w.mu.cond.Wait()
	}
	w.mu.Unlock()
	return w.send(kind, flags, shard, request, body)
}

// writeLoop writes what is queued, everything at once, until the connection ends.
func (w *wire) writeLoop() {
	var scratch []byte
	var out io.Writer = w.nc
	if secure := tlsbatch.NewWriter(w.nc); secure != nil {
		out = secure
	}
	for {
		w.mu.Lock()
		for len(w.mu.queue) == 0 && !w.mu.ended && !w.mu.drain {
			w.mu.cond.Wait()
		}
		if w.gathers {
			w.gatherLocked()
		}
		if w.mu.ended || len(w.mu.queue) == 0 {
			w.mu.Unlock()
			w.end(errLinger)
			return
		}
		queue, bytes := w.mu.queue, w.mu.bytes
		w.mu.queue = nil
		w.mu.Unlock()

		w.writing.Store(max(w.clock(), 1))
		var err error
		if w.vectored {
			vec := net.Buffers(queue)
			_, err = vec.WriteTo(w.nc)
		} else {
			scratch, err = writeJoined(out, queue, scratch)
		}
		w.writing.Store(0)
		if err != nil {
			w.end(err)
			return
		}
		w.mu.Lock()
		w.mu.bytes -= bytes
		w.mu.cond.Broadcast()
		w.mu.Unlock()
	}
}

// gatherRounds bounds how often the writer yields before one write.
const gatherRounds = 8

// gatherLocked yields to other goroutines for as long as they add frames to the write queue. The scheduler runs the writer right after the
// goroutine that woke it, ahead of all others that are about to send, so each frame would otherwise get a system call of its own on both
// nodes. With nothing else to run, it returns at once.
func (w *wire) gatherLocked() {
	for round, seen := 0, 0; round < gatherRounds && w.mu.bytes > seen && w.mu.bytes < readBuffer; round++ {
		seen = w.mu.bytes
		w.mu.Unlock()
		runtime.Gosched()
		w.mu.Lock()
	}
}

// joinMax is the most that writeJoined buffers for one write: a few TLS records.
const joinMax = 64 << 10

// writeJoined writes to a connection without vectored writes (TLS, in-memory). It joins small buffers, so that a frame's header and
// body do not become separate TLS records.
func writeJoined(nc io.Writer, queue [][]byte, scratch []byte) ([]byte, error) {
	if scratch == nil {
		scratch = make([]byte, 0, joinMax)
	}
	scratch = scratch[:0]
	flush := func() error {
		if len(scratch) == 0 {
			return nil
		}
		_, err := nc.Write(scratch)
		scratch = scratch[:0]
		return err
	}
	for _, p := range queue {
		for len(p) > 0 {
			if len(scratch) == 0 && len(p) >= joinMax {
				if _, err := nc.Write(p); err != nil {
					return scratch, err
				}
				break
			}
			n := min(len(p), joinMax-len(scratch))
			scratch = append(scratch, p[:n]...)
			p = p[n:]
			if len(scratch) == joinMax {
				if err := flush(); err != nil {
					return scratch, err
				}
			}
		}
	}
	return scratch, flush()
}

// end closes the connection, once, for the reason given.
func (w *wire) end(err error) {
	w.mu.Lock()
	if w.mu.ended {
		w.mu.Unlock()
		return
	}
	w.mu.ended = true
	if w.mu.err == nil {
		w.mu.err = err
	}
	w.mu.queue = nil
	w.mu.cond.Broadcast()
	w.mu.Unlock()
	_ = w.nc.Close() // nothing can be done about an error here
	close(w.done)
	if w.onEnd != nil {
		w.onEnd()
	}
}

// endAfter closes the connection for the reason given once everything queued is written.
func (w *wire) endAfter(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.err == nil {
		w.mu.err = err
	}
	w.mu.drain = true
	w.mu.cond.Broadcast()
}

func (w *wire) ended() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

func (w *wire) reason() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.endedErr()
}

// check closes the connection if a write is stuck, if it has received nothing for too long, or if the remote node has been silent on all
// connections for longer than the duration away. Mesh.keepAlive calls it periodically.
func (w *wire) check(now int64, away time.Duration) {
	if t := w.writing.Load(); t != 0 && time.Duration(now-t) > w.stall {
		w.end(errStalled)
		return
	}
	also := w.nodeHeard.Load()
	if time.Duration(now-w.heard.Load()) > w.silence || also != nil && time.Duration(now-also.Load()) > away {
		w.end(errSilent)
	}
}
