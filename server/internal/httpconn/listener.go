package httpconn

import (
	"crypto/tls"
	"net"
	"sync"
	"time"

	"tercet.dev/tercet/internal/sys/sockbuf"
)

// listener enforces the connection limits and can stop without resetting the connections in the kernel's accept queue. Its Accept gives
// net/http the connections that this package's own HTTP/1.1 loop does not serve.
type listener struct {
	net.Listener
	s *Server
	// next passes connections and errors to Accept.
	next chan accepted
	// closed is closed by Close. drained is closed once every connection from the kernel's accept queue has been registered.
	closed, drained  chan struct{}
	once, socketOnce sync.Once
	socketErr        error

	mu sync.Mutex
	// refusing is set once the socket has stopped listening. backlog holds the connections that were in the kernel's accept queue
	// then.
	refusing bool
	backlog  []net.Conn
}

type accepted struct {
	conn *headConn
	err  error
}

// Accept returns the next connection for net/http.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case a := <-l.next:
		if a.err != nil {
			return nil, a.err
		}
		return a.conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// pass hands a connection or error to net/http's pending Accept call, unless the listener is closed.
func (l *listener) pass(a accepted) bool {
	select {
	case l.next <- a:
		return true
	case <-l.closed:
		if a.conn != nil {
			a.conn.Close()
		}
		return false
	}
}

// run accepts connections until the listener is closed.
func (l *listener) run() {
	for {
		conn, err := l.acceptNext()
		if err == nil {
			go l.serve(conn)
		} else if !l.pass(accepted{err: err}) {
			return
		}
	}
}

// serve runs the TLS handshake and this package's own HTTP/1.1 loop, then passes the connection to net/http if it is still open.
func (l *listener) serve(conn *headConn) {
	if conn.handshake() && l.s.serveDirect(conn) {
		l.pass(accepted{conn: conn})
	}
}

// acceptNext returns the next connection that the limits admit, and rejects the others.
func (l *listener) acceptNext() (*headConn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			if c, err = l.nextFromBacklog(err); err != nil {
				return nil, err
			}
		}
		sockbuf.Bound(c)
		conn := &headConn{Conn: c, s: l.s, accepted: time.Now(), inHead: true}
		if l.s.config.TLS != nil {
			// Terminate TLS here, below net/http, so that the request smuggling scan sees clear text.
			conn.raw, conn.Conn = c, tls.Server(c, l.s.config.TLS)
		}
		if l.s.connections.admit(conn) {
			return conn, nil
		}
		l.s.refused.Add(1)
		if l.s.config.TLS == nil {
			// The error response fits the socket buffer, so a client that does not read cannot block the accept loop.
			c.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
			_, _ = c.Write(l.s.config.TooMany)
		}
		c.Close()
	}
}

// refuse accepts the kernel's backlog and stops listening. Later clients get "connection refused", which tells them that their request
// had no effect.
func (l *listener) refuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusing {
		return
	}
	var ended bool
	l.backlog, ended = acceptBacklog(l.Listener)
	if !ended {
		_ = l.closeSocket() // Close returns the error
	}
	l.refusing = true
}

// nextFromBacklog returns the next of the connections that were in the kernel's accept queue at shutdown, or err if shutdown has not begun.
// After the last one it blocks until Close, because net/http would treat an accept error before that as a failure.
func (l *listener) nextFromBacklog(err error) (net.Conn, error) {
	l.mu.Lock()
	refusing := l.refusing
	if len(l.backlog) > 0 {
		c := l.backlog[0]
		l.backlog = l.backlog[1:]
		l.mu.Unlock()
		return c, nil
	}
	l.mu.Unlock()
	if refusing {
		close(l.drained)
		<-l.closed
	}
	return nil, err
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.closeSocket()
}

func (l *listener) closeSocket() error {
	l.socketOnce.Do(func() { l.socketErr = l.Listener.Close() })
	return l.socketErr
}
