package httpconn

import (
	"context"
	"errors"
	"time"
)

const (
	// stopPoll is how often Linger and Shutdown check the connections.
	stopPoll = 2 * time.Millisecond
	// newConnGrace is how long Shutdown waits for the first request on a new connection. One usually follows, after a few round trips
	// with TLS, but a client may also keep spare connections.
	newConnGrace = time.Second
)

// Linger returns when no connection is open or ctx ends.
func (s *Server) Linger(ctx context.Context) {
	poll(ctx, func() bool { return s.Open() == 0 })
}

// Shutdown stops accepting, serves the connections accepted so far until none is busy or ctx ends, and closes the rest.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopping = true
	listeners := s.listeners
	s.mu.Unlock()
	s.finishHandshakes(ctx, listeners)
	for _, l := range listeners {
		l.refuse()
		select {
		case <-l.drained: // the connections from the kernel's accept queue are now registered
		case <-l.closed:
		case <-ctx.Done():
		}
	}
	// Wait for busy connections first: net/http drops a request whose head it reads after its own Shutdown has begun.
	poll(ctx, func() bool { return s.connections.closeIfIdle(time.Now().Add(-newConnGrace)) })
	err := s.HTTP.Shutdown(ctx)
	if err == nil && s.connections.count() > 0 {
		err = ctx.Err()
	}
	return errors.Join(err, s.Close())
}

// finishHandshakes refuses new connections and waits for the TCP handshakes in progress. Closing a listener resets those,
// and their clients may have sent a request by then.
func (s *Server) finishHandshakes(ctx context.Context, listeners []*listener) {
	refusing := false
	for _, l := range listeners {
		refusing = refuseHandshakes(l.Listener) || refusing
	}
	if refusing {
		select {
		case <-time.After(s.config.HandshakeGrace):
		case <-ctx.Done():
		}
	}
}

// Close closes all listeners and connections at once.
func (s *Server) Close() error {
	err := s.HTTP.Close()
	s.connections.close() // includes the connections on the fast path, which net/http does not know
	return err
}

// poll waits until done reports true or ctx ends.
func poll(ctx context.Context, done func() bool) {
	tick := time.NewTicker(stopPoll)
	defer tick.Stop()
	for !done() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}
