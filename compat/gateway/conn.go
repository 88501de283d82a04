package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// notSentError is a connection failure before the server's first reply. No command was sent, because the client first waits for the reply
// to its login.
type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

// connError is the failure of an established connection. The client returns it for all commands on that connection, sent or not.
type connError struct {
	error
	of *upstreamConn
}

func (e connError) Unwrap() error { return e.error }

// idleSince reports whether err comes from a connection that has had no write since the monotonic time since. If so, a command issued after
// that time was never sent.
func idleSince(err error, since int64) bool {
	e, ok := errors.AsType[connError](err)
	return ok && e.of.written.Load() < since
}

var processStart = time.Now()

func monotonic() int64 { return int64(time.Since(processStart)) }

// upstreamConn is a connection whose errors tell whether a command may have been sent.
type upstreamConn struct {
	net.Conn
	socket    syscall.RawConn
	responded atomic.Bool
	// written is the monotonic time at which the last write began.
	written atomic.Int64
}

// dialTCP connects to addr, with TLS unless secure is nil.
func dialTCP(ctx context.Context, addr string, d *net.Dialer, secure *tls.Config) (net.Conn, error) {
	if secure != nil {
		return (&tls.Dialer{NetDialer: d, Config: secure}).DialContext(ctx, "tcp", addr)
	}
	return d.DialContext(ctx, "tcp", addr)
}

func dialConn(ctx context.Context, addr string, d *net.Dialer, secure *tls.Config) (net.Conn, error) {
	c, err := dialTCP(ctx, addr, d, secure)
	if err != nil {
		return nil, notSentError{err}
	}
	tcp := c
	if t, ok := c.(*tls.Conn); ok {
		tcp = t.NetConn()
	}
	socket, err := tcp.(*net.TCPConn).SyscallConn()
	if err != nil {
		c.Close()
		return nil, notSentError{err}
	}
	return &upstreamConn{Conn: c, socket: socket}, nil
}

func (c *upstreamConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.responded.Load() {
		c.responded.Store(true)
	}
	return n, c.mark(err)
}

// Write fails without writing if the server has closed the connection. Otherwise the kernel would accept the bytes, and only the read would
// fail. The first write is not checked, so that the client can read why a server rejected the connection.
func (c *upstreamConn) Write(b []byte) (int, error) {
	if c.responded.Load() {
		var closed bool
		if err := c.socket.Control(func(fd uintptr) { closed = closedByPeer(int(fd)) }); err != nil || closed {
			return 0, c.mark(cmp.Or(err, io.EOF))
		}
	}
	c.written.Store(monotonic())
	n, err := c.Conn.Write(b)
	return n, c.mark(err)
}

func (c *upstreamConn) mark(err error) error {
	switch {
	case err == nil:
		return nil
	case c.responded.Load():
		return connError{err, c}
	}
	return notSentError{err}
}

// connAddr is a server address that also identifies the connection. The client library passes it to the credentials callback.
type connAddr struct {
	net.Addr
	of *upstreamConn
}

func (c *upstreamConn) RemoteAddr() net.Addr { return connAddr{c.Conn.RemoteAddr(), c} }
