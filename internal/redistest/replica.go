package redistest

import (
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Endpoint is a TCP proxy that simulates a service's primary endpoint. New connections go to the current primary, and existing ones stay
// with their server.
type Endpoint struct {
	l       net.Listener
	primary atomic.Pointer[string]
	mu      sync.Mutex
	conns   map[net.Conn]*pair
	group   sync.WaitGroup
}

type pair struct {
	client, server net.Conn
	lost           atomic.Bool // silently drop data in both directions
}

func (p *pair) copy(to, from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			if p.lost.Load() {
				return // a lost machine sends no FIN
			}
			to.Close()
			return
		}
		if p.lost.Load() {
			continue
		}
		if _, err := to.Write(buf[:n]); err != nil {
			from.Close()
			return
		}
	}
}

// NewEndpoint returns an endpoint that leads to the server at this address.
func NewEndpoint(t *testing.T, primary string) *Endpoint {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := &Endpoint{l: l, conns: make(map[net.Conn]*pair)}
	e.Lead(primary)
	e.group.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			e.group.Go(func() { e.serve(c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		e.Cut()
		e.group.Wait()
	})
	return e
}

// Addr is the endpoint's own host:port.
func (e *Endpoint) Addr() string { return e.l.Addr().String() }

// Lead points the endpoint at another server: new connections are forwarded to primary.
func (e *Endpoint) Lead(primary string) { e.primary.Store(&primary) }

// Leads returns the address of the server that new connections go to.
func (e *Endpoint) Leads() string { return *e.primary.Load() }

func (e *Endpoint) serve(c net.Conn) {
	s, err := net.Dial("tcp", e.Leads())
	if err != nil {
		c.Close()
		return
	}
	p := &pair{client: c, server: s}
	e.mu.Lock()
	e.conns[c] = p
	e.mu.Unlock()
	e.group.Go(func() { p.copy(c, s) })
	p.copy(s, c) // forward the client's data until it disconnects or its connection is cut
	e.mu.Lock()
	delete(e.conns, c)
	e.mu.Unlock()
	c.Close()
	s.Close()
}

// Cut breaks the connections that exist.
func (e *Endpoint) Cut() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for c := range e.conns {
		c.Close()
	}
}

// Lose turns the existing connections into black holes: they stay open but carry no data, as when a machine or route is lost.
func (e *Endpoint) Lose() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.conns {
		p.lost.Store(true)
	}
}

// Replica starts a replica of a server and waits until it is connected.
func Replica(t *testing.T, of *Server) *Server {
	t.Helper()
	r := Start(t, "--replicaof", "127.0.0.1 "+strconv.Itoa(of.Port))
	Until(t, 60*time.Second, "the replica", func() error {
		if !strings.Contains(r.Do("INFO", "replication"), "master_link_status:up") {
			return io.ErrNoProgress
		}
		return nil
	})
	return r
}

// Promote kills the server to which an endpoint leads, makes the replica the primary, and leads the endpoint to it. It
// returns a new replica.
func Promote(t *testing.T, e *Endpoint, primary, replica *Server) *Server {
	t.Helper()
	primary.Kill()
	replica.Do("REPLICAOF", "NO", "ONE")
	e.Lead(replica.Addr())
	return Replica(t, replica)
}
