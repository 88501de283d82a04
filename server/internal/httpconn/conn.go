package httpconn

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// errHead is the read error for an ambiguous request head. net/http responds with 400 and closes the connection.
var errHead = errors.New("server: ambiguous request head")

// headConn is a connection that defends against request smuggling. It rejects three things in a request head (the request line and
// headers) that net/http accepts and proxies may parse differently: a bare LF, a folded header, and Content-Length together with
// Transfer-Encoding.
//
// It scans only while a head is expected: from the start of the connection or the end of a response, until the request reaches the
// handler. A pipelined request can thus escape the check, but proxies do not pipeline.
type headConn struct {
	net.Conn
	// raw is the connection below TLS, nil without TLS.
	raw  net.Conn
	s    *Server
	addr netip.Addr
	// silent and silentOfAddr are the connection's elements in the global and per-address lists of connections that have sent nothing yet.
	// The mutex of the type connections guards them.
	silent, silentOfAddr *list.Element
	// state is one of connSilent, connBusy, connIdle and connClosed.
	state    atomic.Int32
	accepted time.Time
	// replay holds bytes that were read before net/http took the connection over. Read returns them first.
	replay []byte
	// corked collects writes while it is not nil. Only the goroutine of an HTTP/1.1 handler sets it.
	corked *buffer
	// headBytes counts what has been read of the current request head.
	headBytes atomic.Int32

	mu     sync.Mutex
	inHead bool
	// line holds the start of a request head's current line, while that line is incomplete and spans several reads.
	line                           []byte
	sawRequestLine                 bool
	hasLength, hasTransferEncoding bool
	// http2 is set once the connection uses HTTP/2, which needs no scan for request smuggling.
	http2 bool
}

// Read implements net.Conn.
func (c *headConn) Read(p []byte) (int, error) {
	var n int
	var err error
	if len(c.replay) > 0 {
		n = copy(p, c.replay)
		c.replay = c.replay[n:]
	} else {
		n, err = c.readMore(p)
	}
	if n > 0 {
		c.mu.Lock()
		ok, frames := !c.inHead || c.scanHead(p[:n]), c.http2
		if c.inHead {
			c.headBytes.Add(int32(n))
		} else {
			c.headBytes.Store(0)
		}
		c.mu.Unlock()
		// Not every HTTP/2 frame starts a request, so for HTTP/2 the connState callback marks the connection busy instead.
		if !frames && !c.begin() {
			return 0, net.ErrClosed
		}
		if !ok {
			return 0, errHead
		}
	}
	return n, err
}

// handshake completes the TLS handshake, if there is one, within FirstByteTimeout. On failure it closes the connection and
// reports false.
func (c *headConn) handshake() bool {
	secure, ok := c.Conn.(*tls.Conn)
	if !ok {
		return true
	}
	c.SetDeadline(c.accepted.Add(c.s.config.FirstByteTimeout))
	err := secure.Handshake()
	if e, ok := errors.AsType[tls.RecordHeaderError](err); ok && e.Conn != nil && looksLikeHTTP(e.RecordHeader[:]) {
		c.raw.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		_, _ = c.raw.Write(c.s.config.PlainHTTP)
	}
	if err != nil {
		c.Close()
		return false
	}
	c.SetDeadline(time.Time{})
	return true
}

// hungUp reports whether the client has closed the connection. It consumes no data.
func (c *headConn) hungUp() bool {
	if c.raw != nil {
		return hungUpBehindData(c.raw) // TLS sends an alert before it closes
	}
	return hungUp(c.Conn)
}

// looksLikeHTTP reports whether the five bytes of a supposed TLS record header are the start of a clear-text HTTP request.
func looksLikeHTTP(head []byte) bool {
	return slices.Contains([]string{"GET /", "HEAD ", "POST ", "PUT /", "PATCH", "DELET"}, string(head))
}

// Close implements net.Conn.
func (c *headConn) Close() error {
	c.s.connections.remove(c)
	return c.Conn.Close()
}

// CloseWrite lets net/http half-close the connection. A full close with unread input would reset it and could lose the last response.
func (c *headConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// expect turns the request smuggling scan of request heads on or off, and resets its state.
func (c *headConn) expect(head bool) {
	c.mu.Lock()
	c.headBytes.Store(0)
	c.inHead = head && !c.http2
	c.line, c.sawRequestLine, c.hasLength, c.hasTransferEncoding = c.line[:0], false, false, false
	c.mu.Unlock()
}

// connState is http.Server.ConnState. It tracks whether the connection is busy, and once it is idle scans for the next request head.
func connState(conn net.Conn, state http.ConnState) {
	c, ok := conn.(*headConn)
	if !ok {
		return
	}
	switch state {
	case http.StateActive:
		// Mark the connection busy here too, because Read misses the start of a request that arrived together with the previous one.
		c.begin()
	case http.StateIdle:
		c.state.CompareAndSwap(connBusy, connIdle)
		c.expect(true)
	}
}

type connKey struct{}

// connContext is http.Server.ConnContext. It stores the connection in its requests' context.
func connContext(ctx context.Context, conn net.Conn) context.Context {
	if c, ok := conn.(*headConn); ok {
		return context.WithValue(ctx, connKey{}, c)
	}
	return ctx
}

// headRead stops the request smuggling scan, because the body follows. It reports false if shutdown has closed the connection.
func headRead(r *http.Request) bool {
	c, ok := r.Context().Value(connKey{}).(*headConn)
	if !ok {
		return true
	}
	c.expect(false)
	return c.state.Load() != connClosed
}

// The states of a connection.
const (
	connSilent int32 = iota // no byte received yet
	connBusy                // reading, handling or responding to a request
	connIdle                // between requests
	connClosed              // closed by shutdown or eviction; a request that arrives now is not handled
)

// begin marks the connection busy. It reports false if shutdown or eviction has closed it.
func (c *headConn) begin() bool {
	state := c.state.Load()
	if state == connBusy {
		return true
	}
	if state == connClosed || !c.state.CompareAndSwap(state, connBusy) {
		return false
	}
	if state == connSilent {
		c.s.connections.markActive(c)
	}
	return true
}
