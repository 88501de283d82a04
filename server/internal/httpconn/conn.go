package httpconn

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// errHead is what a request whose head is ambiguous ends with. net/http answers 400 and closes the connection.
var errHead = errors.New("server: ambiguous request head")

// headConn watches the heads of requests for three things that net/http lets pass and that proxies in front read
// differently, which is how requests are smuggled past them: a line that ends without CR, a header folded over
// two lines, and a length beside Transfer-Encoding.
//
// It looks while a head is expected: from the beginning of the connection, and from the moment the last answer is
// complete, until the request reaches the handler. The next request of a client that does not wait for its answers
// may come in between and is not looked at; no proxy sends like that.
type headConn struct {
	net.Conn
	// raw is the connection below TLS, nil without TLS.
	raw  net.Conn
	s    *Server
	addr netip.Addr
	// silent and silentOfAddr are its entries in the lists of connections; their mutex guards them.
	silent, silentOfAddr *list.Element
	// state is one of connSilent, connBusy, connIdle and connClosed.
	state    atomic.Int32
	accepted time.Time
	// replay is what was read of the connection before it became net/http's.
	replay []byte

	mu     sync.Mutex
	inHead bool
	// line is the beginning of the line that has not ended yet, as far as it matters.
	line                           []byte
	sawRequestLine                 bool // the next line is not the first of its head
	hasLength, hasTransferEncoding bool
	// http2 is set for a connection that speaks HTTP/2: it has no heads of this kind.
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
		n, err = c.Conn.Read(p)
	}
	if n > 0 {
		c.mu.Lock()
		ok, frames := !c.inHead || c.scanHead(p[:n]), c.http2
		c.mu.Unlock()
		// HTTP/2 has frames that begin no request; net/http says of those that do.
		if !frames && !c.begin() {
			return 0, net.ErrClosed
		}
		if !ok {
			return 0, errHead
		}
	}
	return n, err
}

// awaitTLS completes the handshake and waits for the first byte of a request, which net/http would allow only HeaderTimeout
// for. It closes the connection and reports false if none comes.
func (c *headConn) awaitTLS() bool {
	c.SetDeadline(c.accepted.Add(c.s.config.FirstByteTimeout))
	first := make([]byte, 1)
	_, err := io.ReadFull(c.Conn, first)
	if e, ok := errors.AsType[tls.RecordHeaderError](err); ok && e.Conn != nil && looksLikeHTTP(e.RecordHeader[:]) {
		c.raw.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		_, _ = c.raw.Write(c.s.config.PlainHTTP)
	}
	if err != nil {
		c.Close()
		return false
	}
	c.SetDeadline(time.Time{})
	c.replay = first
	return true
}

// looksLikeHTTP reports whether a first record's head is the beginning of a request in clear text.
func looksLikeHTTP(head []byte) bool {
	for _, method := range []string{"GET /", "HEAD ", "POST ", "PUT /", "PATCH", "DELET"} {
		if string(head) == method {
			return true
		}
	}
	return false
}

// Close implements net.Conn.
func (c *headConn) Close() error {
	c.s.connections.remove(c)
	return c.Conn.Close()
}

// CloseWrite lets net/http end its side first, so that the last answer is not lost with unread input.
func (c *headConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// expect begins or ends the expectation of a head.
func (c *headConn) expect(head bool) {
	c.mu.Lock()
	c.inHead = head && !c.http2
	c.line, c.sawRequestLine, c.hasLength, c.hasTransferEncoding = c.line[:0], false, false, false
	c.mu.Unlock()
}

// connState is http.Server's: an idle connection expects a head.
func connState(conn net.Conn, state http.ConnState) {
	c, ok := conn.(*headConn)
	if !ok {
		return
	}
	switch state {
	case http.StateActive:
		c.begin() // its head may have come together with the request before
	case http.StateIdle:
		c.state.CompareAndSwap(connBusy, connIdle)
		c.expect(true)
	}
}

type connKey struct{}

// connContext is http.Server's: it makes the connection known to its requests.
func connContext(ctx context.Context, conn net.Conn) context.Context {
	if c, ok := conn.(*headConn); ok {
		return context.WithValue(ctx, connKey{}, c)
	}
	return ctx
}

// headRead says that the request's head has been read: what comes now is body. It reports false on a connection that a stop
// has closed.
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
	connSilent int32 = iota // nothing has come on it yet
	connBusy                // a request comes, is carried out, or is answered
	connIdle                // its last request was answered
	connClosed              // a stop or an eviction has closed it: what comes now is not carried out
)

// begin notes that a request comes, and reports false on a connection that a stop has closed.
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
