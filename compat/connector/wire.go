package connector

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/sys/sockbuf"
)

const (
	// A wire's buffer begins with bufferMin bytes, and shrinks when more than bufferIdle are empty.
	bufferMin  = 2 << 10
	bufferIdle = 64 << 10
)

// keepAlive ends a connection whose route is lost although its node still answers the probes.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 3 * time.Second, Interval: time.Second, Count: 3}

var errMemory = errors.New("the connector's buffers are full")

// replyError is a reply with which a node refuses the connector itself.
type replyError []byte

func (e replyError) Error() string { return string(bytes.TrimSpace(e[1:])) }

// A wire is a connection to a node. One goroutine may write to it while another reads.
type wire struct {
	net.Conn
	// release undoes the closing by dial's context.
	release func() bool
	// reserve, if set, accounts for the buffer beyond bufferIdle, which is reserved bytes.
	reserve  func(n int) bool
	reserved int

	// buf[start:] is the input that next has not returned.
	buf     []byte
	start   int
	scanner resp.Scanner
}

// dial connects to a node. The connection is reset when ctx ends.
func dial(ctx context.Context, addr string, o *Options, timeout time.Duration) (*wire, error) {
	dialer := &net.Dialer{Timeout: timeout, KeepAliveConfig: keepAlive}
	connect := dialer.DialContext
	if o.TLS != nil {
		connect = (&tls.Dialer{NetDialer: dialer, Config: o.TLS}).DialContext
	}
	nc, err := connect(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	w := &wire{Conn: nc}
	w.release = context.AfterFunc(ctx, w.reset)
	return w, nil
}

// reset closes the connection so that unsent commands are discarded, and the node takes its client for lost.
func (w *wire) reset() {
	sockbuf.DiscardOnClose(w.Conn)
	sockbuf.Unwrap(w.Conn).Close()
}

// close does not wait for the node, as closing TLS could. It belongs to the goroutine that reads.
func (w *wire) close() {
	w.release()
	sockbuf.Unwrap(w.Conn).Close()
	w.resize(0)
}

// fill reads once. It invalidates the replies that next has returned.
func (w *wire) fill() error {
	rest, size := w.buf[w.start:], cap(w.buf)
	switch {
	case len(rest) == 0 && size > bufferIdle:
		size = bufferMin
	case len(rest) == size, len(w.buf) == size && size < bufferIdle:
		size = max(2*size, bufferMin)
	}
	if size != cap(w.buf) {
		if !w.resize(size) {
			return errMemory
		}
		w.buf = codec.Append(make([]byte, 0, size), rest)
	} else if w.start > 0 {
		w.buf = append(w.buf[:0], rest...)
	}
	w.start = 0
	n, err := w.Read(w.buf[len(w.buf):cap(w.buf)])
	w.buf = w.buf[:len(w.buf)+n]
	if n > 0 {
		return nil
	}
	return err
}

func (w *wire) resize(size int) bool {
	want := max(size-bufferIdle, 0)
	if w.reserve != nil && want != w.reserved && !w.reserve(want-w.reserved) {
		return false
	}
	w.reserved = want
	return true
}

// next returns the next reply, or nil if it has not arrived whole.
func (w *wire) next() ([]byte, error) {
	n, err := w.scanner.Reply(w.buf[w.start:])
	if n == 0 || err != nil {
		return nil, err
	}
	w.start += n
	return w.buf[w.start-n : w.start], nil
}

// rest returns all input, for a caller that no longer needs whole replies.
func (w *wire) rest() []byte {
	rest := w.buf[w.start:]
	w.start = len(w.buf)
	return rest
}

// ask sends commands, if there are any, and returns the next reply.
func (w *wire) ask(commands []byte, timeout time.Duration) ([]byte, error) {
	w.SetDeadline(time.Now().Add(timeout))
	defer w.SetDeadline(time.Time{})
	if len(commands) > 0 {
		if _, err := w.Write(commands); err != nil {
			return nil, err
		}
	}
	for {
		if reply, err := w.next(); reply != nil || err != nil {
			return reply, err
		}
		if err := w.fill(); err != nil {
			return nil, err
		}
	}
}

// encode returns a command as clients send it.
func encode[T string | []byte](args ...T) []byte {
	var w resp.Buffer
	w.Array(len(args))
	for _, arg := range args {
		w.Bulk([]byte(arg))
	}
	return w.B
}

func isError(reply []byte) bool { return reply[0] == '-' }

func errorReply(text string) []byte {
	var w resp.Buffer
	w.Error(text)
	return w.B
}
