// Package httpconn owns the connections of the HTTP server: their limits and timeouts, the check for ambiguous request heads,
// a loop that serves plain requests without net/http, and a shutdown that drops no accepted request. It knows nothing of
// queues. server/DESIGN.md gives the reasons.
package httpconn

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Config configures a Server. TLS is optional; every limit must be set.
type Config struct {
	// Handler serves every request, whether net/http or this package's own HTTP/1.1 loop has read it.
	Handler http.HandlerFunc
	// DirectPrefix is the prefix of the paths that are served on the fast path, without net/http.
	DirectPrefix string
	Log          hclog.Logger
	TLS          *tls.Config
	// H2C enables HTTP/2 without TLS for clients with prior knowledge.
	H2C bool

	Connections, ConnectionsPerAddr int
	HeaderBytesMax                  int
	// FirstByteTimeout bounds the time from accept to the first byte of a request, a TLS handshake included. HeaderTimeout
	// counts from that byte.
	FirstByteTimeout, HeaderTimeout, BodyTimeout, WriteTimeout, IdleTimeout time.Duration
	// HandshakeGrace is how long Shutdown waits for TCP handshakes in progress. It should exceed the round-trip time to clients.
	HandshakeGrace time.Duration

	// TooMany is the raw response to a connection above the limits, PlainHTTP the one to a clear-text request on a TLS port.
	TooMany, PlainHTTP []byte
}

// Server serves HTTP on listeners.
type Server struct {
	// HTTP serves the connections that the fast path (this package's own HTTP/1.1 loop) hands over.
	HTTP *http.Server

	config      Config
	connections connections
	refused     atomic.Uint64

	// mu guards stopping and listeners.
	mu        sync.Mutex
	stopping  bool
	listeners []*listener
}

// New returns a Server with the given limits and handler. It starts no goroutine.
func New(c Config) *Server {
	s := &Server{config: c, connections: connections{
		max: c.Connections, perAddrMax: c.ConnectionsPerAddr, grace: c.HeaderTimeout,
		open: make(map[*headConn]struct{}), byAddr: make(map[netip.Addr]*remote),
	}}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	// TLS ends below net/http (see headConn), so to net/http even HTTP/2 over TLS is unencrypted.
	protocols.SetUnencryptedHTTP2(c.H2C || c.TLS != nil)
	s.HTTP = &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !headRead(r) {
				panic(http.ErrAbortHandler)
			}
			c.Handler(w, r)
		}),
		Protocols:                    &protocols,
		ReadHeaderTimeout:            c.HeaderTimeout,
		ReadTimeout:                  c.BodyTimeout,
		WriteTimeout:                 c.WriteTimeout,
		IdleTimeout:                  c.IdleTimeout,
		MaxHeaderBytes:               c.HeaderBytesMax,
		DisableGeneralOptionsHandler: true,
		ErrorLog:                     c.Log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
		ConnState:                    connState,
		ConnContext:                  connContext,
	}
	return s
}

// Open returns the number of open connections.
func (s *Server) Open() int { return s.connections.count() }

// Refused returns how many connections were refused because of the limits.
func (s *Server) Refused() uint64 { return s.refused.Load() }

// Serve serves requests on the listener until Shutdown or Close, then closes it and returns nil.
func (s *Server) Serve(l net.Listener) error {
	bound, err := s.listen(l)
	if err != nil {
		return l.Close() // registering the listener fails only once Shutdown has begun
	}
	go bound.run()
	err = s.HTTP.Serve(bound)
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// listen registers l for Shutdown. It fails if Shutdown has begun.
func (s *Server) listen(l net.Listener) (*listener, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return nil, http.ErrServerClosed
	}
	bound := &listener{Listener: l, s: s, next: make(chan accepted), closed: make(chan struct{}), drained: make(chan struct{})}
	s.listeners = append(s.listeners, bound)
	return bound, nil
}
