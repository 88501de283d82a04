package server

import (
	"context"
	"time"
)

// handshakeGrace is how long Shutdown waits for TCP handshakes in progress. It is well above the round-trip time within a region, and
// every shutdown takes this much longer.
const handshakeGrace = 50 * time.Millisecond

// Drain makes /readyz fail and ends long polls with an error that tells clients to try another node. Other requests are still served,
// and each response closes its connection.
func (s *Server) Drain() { s.drain() }

// Draining reports whether Drain was called.
func (s *Server) Draining() bool { return s.env.Draining() }

// Linger calls Drain and keeps serving until no connection is open or ctx ends. A client's next request on an open connection thus
// gets a response that closes it. If an idle connection were closed instead, a request could already be in transit, and its client
// could not tell whether it took effect.
func (s *Server) Linger(ctx context.Context) {
	s.Drain()
	s.conns.Linger(ctx)
}

// Shutdown calls Drain, stops accepting connections, and waits until the requests in flight finish or ctx ends. It then closes the
// remaining connections. Clients that have connected or are completing the TCP handshake are still served. It closes idle connections
// without warning, so call Linger first.
func (s *Server) Shutdown(ctx context.Context) error {
	s.Drain()
	return s.conns.Shutdown(ctx)
}

// Close closes all listeners and connections immediately.
func (s *Server) Close() error {
	s.Drain()
	return s.conns.Close()
}
