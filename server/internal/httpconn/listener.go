package httpconn

import (
	"crypto/tls"
	"net"
	"sync"
	"time"
)

// listener keeps the bounds on connections and ends without losing anybody (see refuse). It is the listener of net/http,
// which gets the connections that are not served directly.
type listener struct {
	net.Listener
	s *Server
	// next is what Accept returns next.
	next chan accepted
	// closed is closed by Close, drained when everybody who was let in before refuse has been handed on.
	closed, drained chan struct{}
	once            sync.Once

	mu sync.Mutex
	// refusing is set once nobody is let in any more, late holds those who were and have not been accepted.
	refusing bool
	backlog  []net.Conn
}

// accepted is a connection, or why there is none.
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

// pass makes Accept return a, unless the listener is closed.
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

// run takes connections until the listener is closed.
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

// serve has a connection until it is closed or net/http takes over.
func (l *listener) serve(conn *headConn) {
	if conn.raw != nil && conn.awaitTLS() || conn.raw == nil && l.s.serveDirect(conn) {
		l.pass(accepted{conn: conn})
	}
}

// acceptNext returns the next connection within the bounds.
func (l *listener) acceptNext() (*headConn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			if c, err = l.nextFromBacklog(err); err != nil {
				return nil, err
			}
		}
		conn := &headConn{Conn: c, s: l.s, accepted: time.Now(), inHead: true}
		if l.s.config.TLS != nil {
			// Heads are looked at behind TLS.
			conn.raw, conn.Conn = c, tls.Server(c, l.s.config.TLS)
		}
		if l.s.connections.admit(conn) {
			return conn, nil
		}
		l.s.refused.Add(1)
		if l.s.config.TLS == nil {
			// The answer fits the socket's buffer; a client that does not take it does not hold us up.
			c.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
			_, _ = c.Write(l.s.config.TooMany)
		}
		c.Close()
	}
}

// refuse ends the listening so that nobody who was let in is lost: what waits in the kernel's queue is accepted, and
// what dials after that is refused, which tells the client that nothing happened. It reports whether that is possible
// here.
func (l *listener) refuse() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.refusing {
		l.backlog, l.refusing = acceptBacklog(l.Listener)
	}
	return l.refusing
}

// nextFromBacklog returns a connection that refuse accepted. After the last it waits for Close, as net/http takes any other
// end of a listener for a failure.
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
	return l.Listener.Close()
}
