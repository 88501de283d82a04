// Package faultproxy is the tests' TCP proxy. It cuts, silences and redirects connections, and lets
// a test delay, inspect or change what they carry.
package faultproxy

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
)

// Options configure a Proxy. One of Target and Dial is required.
type Options struct {
	// Listener defaults to a free loopback port.
	Listener net.Listener
	// Target is the server's address, until Lead changes it. Dial connects to the server instead.
	Target string
	Dial   func() (net.Conn, error)
	// Serve carries one connection's data. By default it is forwarded unchanged.
	Serve func(*Link)
}

// Proxy accepts connections, and opens one to the server for each.
type Proxy struct {
	listener net.Listener
	target   atomic.Pointer[string]
	running  sync.WaitGroup

	mu     sync.Mutex
	links  map[*Link]bool
	closed bool
}

// Link is one connection through a Proxy.
type Link struct {
	Client, Server net.Conn
	lost           atomic.Bool
}

// New starts a proxy that forwards to an address until the test ends.
func New(tb testing.TB, target string) *Proxy { return Start(tb, Options{Target: target}) }

// Start starts a proxy that runs until the test ends.
func Start(tb testing.TB, o Options) *Proxy {
	tb.Helper()
	if o.Listener == nil {
		var err error
		if o.Listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			tb.Fatal(err)
		}
	}
	p := Serve(o)
	tb.Cleanup(p.Close)
	return p
}

// Serve starts a proxy on o.Listener. The caller closes it.
func Serve(o Options) *Proxy {
	p := &Proxy{listener: o.Listener, links: make(map[*Link]bool)}
	p.Lead(o.Target)
	if o.Dial == nil {
		o.Dial = func() (net.Conn, error) { return net.Dial("tcp", p.Leads()) }
	}
	if o.Serve == nil {
		o.Serve = func(l *Link) { l.Forward(nil, nil) }
	}
	p.running.Go(func() {
		for {
			client, err := p.listener.Accept()
			if err != nil {
				return
			}
			p.running.Go(func() { p.serve(client, o) })
		}
	})
	return p
}

func (p *Proxy) serve(client net.Conn, o Options) {
	defer client.Close()
	server, err := o.Dial()
	if err != nil {
		return
	}
	defer server.Close()
	l := &Link{Client: client, Server: server}
	p.mu.Lock()
	p.links[l] = true
	closed := p.closed
	p.mu.Unlock()
	if !closed {
		o.Serve(l)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.links, l)
}

// Addr returns the proxy's own host:port.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Lead sends new connections to another server. Existing ones stay with theirs.
func (p *Proxy) Lead(target string) { p.target.Store(&target) }

// Leads returns the address that new connections go to.
func (p *Proxy) Leads() string { return *p.target.Load() }

func (p *Proxy) each(do func(*Link)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		do(l)
	}
}

// Cut breaks the existing connections.
func (p *Proxy) Cut() {
	p.each(func(l *Link) {
		l.Client.Close()
		l.Server.Close()
	})
}

// Lose makes the existing connections carry nothing, not even the server's close, as when a machine
// or route is lost.
func (p *Proxy) Lose() { p.each(func(l *Link) { l.lost.Store(true) }) }

// Close stops the proxy and waits for its goroutines. It may be called again.
func (p *Proxy) Close() {
	p.listener.Close()
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Cut()
	p.running.Wait()
}

// A Hook sees each chunk before it is forwarded, and an empty one before the end is. It may block
// and change the bytes. If it returns false, the connection breaks.
type Hook func(chunk []byte) bool

// Forward copies both directions until they end. A hook may be nil.
func (l *Link) Forward(toServer, toClient Hook) {
	l.Run(func() { l.Copy(l.Server, l.Client, toServer) }, func() { l.Copy(l.Client, l.Server, toClient) })
}

// Run runs a function for each direction, closes its destination when it returns, and waits for both.
func (l *Link) Run(toServer, toClient func()) {
	var other sync.WaitGroup
	other.Go(func() {
		toClient()
		if !l.lost.Load() {
			l.Client.Close()
		}
	})
	toServer()
	l.Server.Close()
	other.Wait()
}

// Copy copies one direction until it ends.
func (l *Link) Copy(to, from net.Conn, hook Hook) {
	for buf := make([]byte, 64<<10); ; {
		n, err := from.Read(buf)
		if hook != nil && !hook(buf[:n]) {
			return
		}
		if n > 0 && !l.lost.Load() {
			if _, err := to.Write(buf[:n]); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}
