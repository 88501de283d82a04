package server

import (
	"context"
	"time"
)

// handshakeGrace is well above the round trip within a region. Every shutdown takes this much longer.
const handshakeGrace = 50 * time.Millisecond

// Drain makes /readyz fail and ends waiting receives with an answer that tells clients to try another node.
// Other requests are served as before; each answer closes its connection.
func (s *Server) Drain() { s.drain(errDraining) }

// Draining reports whether Drain was called.
func (s *Server) Draining() bool { return s.env.Draining() }

// Linger goes on serving while a connection is open, until ctx ends at the latest. It implies Drain, so a client that
// uses its connection at all learns that it is to open another one, elsewhere if it can. Closing an idle connection
// without that is what a client cannot tell from a lost request: its next one may be on the way.
func (s *Server) Linger(ctx context.Context) {
	s.Drain()
	s.conns.Linger(ctx)
}

// Shutdown stops taking connections and waits until the requests in flight are answered, or ctx ends; then it closes
// what is left. What has dialled by now, and what of it is on the way, is still served. It implies Drain, and closes
// idle connections at once: Linger comes first.
func (s *Server) Shutdown(ctx context.Context) error {
	s.Drain()
	return s.conns.Shutdown(ctx)
}

// Close stops at once.
func (s *Server) Close() error {
	s.Drain()
	return s.conns.Close()
}
