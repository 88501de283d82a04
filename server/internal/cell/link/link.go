// Package link carries concurrent requests from a node to a node of another cell, over one mutual TLS connection. Frames that are ready at
// the same time share a write.
//
// A connection begins with Preamble in clear text, by which the peer port tells it from the cluster's own connections. After the TLS
// handshake only the dialler sends requests. A frame is
//
//	body length u32le | kind u8 | request number u64le | body
package link

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"time"
)

// Kinds of frames. A request's kind is its method, from FirstMethod up.
const (
	kindReply  = 1
	kindStop   = 2 // ends the request's wait; it still gets a reply
	kindCancel = 3 // the caller has gone

	// FirstMethod is the lowest method number.
	FirstMethod = 8
)

const (
	headBytes = 13
	// BodyMax bounds the body of a frame.
	BodyMax = 64 << 20
	// bufferBytes is the size of the read buffer, and of the largest write buffer that is kept for reuse.
	bufferBytes = 128 << 10
	// silenceMax ends a connection on which nothing arrives. The dialler must send requests more often.
	silenceMax = 4 * time.Second
)

// ErrNotSent means that a request certainly did not reach the other node. After any other error it may have.
var ErrNotSent = errors.New("not sent")

// wire reads and writes frames.
type wire struct {
	conn    net.Conn
	in      *bufio.Reader
	bodyMax uint32
	wake    chan struct{}
	// life ends with the connection. Its cause is the first error.
	life context.Context
	end  context.CancelCauseFunc

	mu  sync.Mutex
	out []byte
}

func newWire(conn net.Conn, bodyMax uint32) *wire {
	life, end := context.WithCancelCause(context.Background())
	return &wire{conn: conn, in: bufio.NewReaderSize(deadlineReader{conn}, bufferBytes), bodyMax: bodyMax, wake: make(chan struct{}, 1), life: life, end: end}
}

type deadlineReader struct{ net.Conn }

func (r deadlineReader) Read(p []byte) (int, error) {
	_ = r.SetReadDeadline(time.Now().Add(silenceMax)) // on a closed connection the read fails too
	return r.Conn.Read(p)
}

// close ends the connection. The first error is kept.
func (w *wire) close(err error) {
	w.end(err)
	_ = socket(w.conn).Close() // not the TLS connection, whose Close may block on a write
}

// send queues a frame. It reports false if the connection has ended.
func (w *wire) send(kind byte, number uint64, parts ...[]byte) bool {
	if w.life.Err() != nil {
		return false
	}
	w.mu.Lock()
	w.out = binary.LittleEndian.AppendUint32(w.out, uint32(size(parts)))
	w.out = binary.LittleEndian.AppendUint64(append(w.out, kind), number)
	for _, p := range parts {
		w.out = append(w.out, p...)
	}
	w.mu.Unlock()
	select {
	case w.wake <- struct{}{}:
	default:
	}
	return true
}

func size(parts [][]byte) (n int) {
	for _, p := range parts {
		n += len(p)
	}
	return n
}

// write sends the queued frames until the connection ends.
func (w *wire) write() {
	var batch []byte
	for {
		select {
		case <-w.wake:
		case <-w.life.Done():
			return
		}
		runtime.Gosched() // let runnable goroutines add their frames to this write
		w.mu.Lock()
		batch, w.out = w.out, batch[:0]
		w.mu.Unlock()
		if _, err := w.conn.Write(batch); err != nil {
			w.close(err)
			return
		}
		if cap(batch) > 8*bufferBytes {
			batch = nil
		}
	}
}

// read calls handle for each frame until the connection ends.
func (w *wire) read(handle func(kind byte, number uint64, body []byte)) {
	for {
		kind, number, body, err := readFrame(w.in, w.bodyMax)
		if err != nil {
			w.close(err)
			return
		}
		handle(kind, number, body)
	}
}

func readFrame(in *bufio.Reader, bodyMax uint32) (kind byte, number uint64, body []byte, err error) {
	head, err := in.Peek(headBytes)
	if err != nil {
		return 0, 0, nil, err
	}
	length, kind, number := binary.LittleEndian.Uint32(head), head[4], binary.LittleEndian.Uint64(head[5:])
	if length > bodyMax {
		return 0, 0, nil, fmt.Errorf("a frame has %d bytes; the limit is %d", length, bodyMax)
	}
	_, _ = in.Discard(headBytes) // they are buffered
	body = make([]byte, length)
	_, err = io.ReadFull(in, body)
	return kind, number, body, err
}

// Client is the dialler's end of a connection.
type Client struct {
	wire    *wire
	running sync.WaitGroup

	mu    sync.Mutex
	last  uint64
	calls map[uint64]chan []byte
}

func newClient(conn net.Conn) *Client {
	c := &Client{wire: newWire(conn, BodyMax), calls: map[uint64]chan []byte{}}
	c.running.Go(c.wire.write)
	c.running.Go(func() {
		c.wire.read(func(_ byte, number uint64, body []byte) {
			if reply := c.end(number); reply != nil {
				reply <- body
			}
		})
	})
	return c
}

// end forgets a request, and returns the channel for its reply if it was still waiting.
func (c *Client) end(number uint64) chan []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	reply := c.calls[number]
	delete(c.calls, number)
	return reply
}

// Done is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.wire.life.Done() }

// Close ends the connection and fails the calls in progress.
func (c *Client) Close() {
	c.wire.close(net.ErrClosed)
	c.running.Wait()
}

// Call sends a request whose body is the concatenation of parts, and returns the reply. Closing stop, which may be nil, closes the
// handler's Request.Stop. The end of ctx cancels the handler's context.
func (c *Client) Call(ctx context.Context, stop <-chan struct{}, method byte, parts ...[]byte) ([]byte, error) {
	if size(parts) > BodyMax || ctx.Err() != nil {
		return nil, ErrNotSent
	}
	reply := make(chan []byte, 1)
	c.mu.Lock()
	c.last++
	number := c.last
	c.calls[number] = reply
	c.mu.Unlock()
	if !c.wire.send(method, number, parts...) {
		c.end(number)
		return nil, ErrNotSent
	}
	for {
		var err error
		select {
		case body := <-reply:
			return body, nil
		case <-stop:
			stop = nil
			c.wire.send(kindStop, number)
			continue
		case <-ctx.Done():
			err = ctx.Err()
			c.wire.send(kindCancel, number)
		case <-c.wire.life.Done():
			err = context.Cause(c.wire.life)
		}
		if c.end(number) == nil {
			return <-reply, nil // it arrived meanwhile
		}
		return nil, err
	}
}

// Request is one request to a Handler.
type Request struct {
	Method byte
	Body   []byte
	// Stop is closed if the caller wants a request that waits to end now.
	Stop <-chan struct{}
}

// A Handler returns the reply to a request, of at most BodyMax bytes. Requests are handled concurrently.
type Handler func(ctx context.Context, r Request) []byte

// serve handles the requests of an accepted connection until it or ctx ends, and waits for the handlers.
func serve(ctx context.Context, conn net.Conn, bodyMax uint32, handle Handler) {
	type running struct {
		stop   chan struct{}
		cancel context.CancelFunc
	}
	var (
		w        = newWire(conn, bodyMax)
		mu       sync.Mutex
		requests = map[uint64]running{}
		handlers sync.WaitGroup
	)
	defer context.AfterFunc(ctx, func() { w.close(net.ErrClosed) })()
	handlers.Go(w.write)
	w.read(func(kind byte, number uint64, body []byte) {
		mu.Lock()
		defer mu.Unlock()
		switch r, ok := requests[number]; {
		case kind == kindStop && ok && r.stop != nil:
			close(r.stop)
			requests[number] = running{nil, r.cancel}
		case kind == kindCancel && ok:
			r.cancel()
		case kind >= FirstMethod && !ok:
			// Not derived from ctx, which would cost a lock per request. The end of the connection cancels it below.
			ctx, cancel := context.WithCancel(context.Background())
			stop := make(chan struct{})
			requests[number] = running{stop, cancel}
			handlers.Go(func() {
				w.send(kindReply, number, handle(ctx, Request{Method: kind, Body: body, Stop: stop}))
				mu.Lock()
				delete(requests, number)
				mu.Unlock()
				cancel()
			})
		}
	})
	mu.Lock()
	for _, r := range requests {
		r.cancel()
	}
	mu.Unlock()
	handlers.Wait()
}
