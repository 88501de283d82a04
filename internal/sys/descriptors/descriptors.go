// Package descriptors divides the process's limit on open files.
//
// A node stops if it cannot open a file of its log or store. So incoming client connections
// and outgoing connections each have a share, and the rest is reserved for storage and peers. Like
// the limit, the shares belong to the process.
package descriptors

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/sys/headroom"
)

const (
	// Recommended is a limit under which no share is reduced.
	Recommended Limit = 65536
	// PortMax is the default connection limit of the HTTP port and of the Valkey port.
	PortMax = 16384
	// reserveMax covers the store's tables and those of a scrub's copy (tablesMax each), 64 packs,
	// the log's segments, 256 peer connections and 6 for each cell.
	reserveMax = 4096
	// tablesMax is Pebble's default.
	tablesMax = 1000
	// dialWait is how long an outgoing connection waits for another to close.
	dialWait = 10 * time.Second
)

// Limit is a limit on open files.
type Limit int

// OfProcess returns the process's limit, which the Go runtime has raised to the hard limit.
func OfProcess() Limit {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return Recommended
	}
	return Limit(min(limit.Cur, math.MaxInt32))
}

// Reserve returns the descriptors that only storage and peers use.
func (l Limit) Reserve() int { return min(int(l)/2, reserveMax) }

// Tables returns the part of the reserve that one Pebble database may keep open.
func (l Limit) Tables() int { return min(l.Reserve()/4, tablesMax) }

// Incoming returns the limit on the connections to all client ports.
func (l Limit) Incoming() int { return (int(l) - l.Reserve()) / 4 * 3 }

// Port returns the connection limit of one client port, which leaves room for the other.
func (l Limit) Port() int { return min(l.Incoming()/8*7, PortMax) }

// Outgoing returns the limit on connections to push endpoints, other regions and an upstream.
func (l Limit) Outgoing() int { return int(l) - l.Reserve() - l.Incoming() }

// share holds one element for each open connection.
type share chan struct{}

var (
	incoming = sync.OnceValue(func() share { return make(share, OfProcess().Incoming()) })
	outgoing = sync.OnceValue(func() share { return make(share, OfProcess().Outgoing()) })
)

// Admit counts an accepted client connection until Release, or reports false if there is no room.
func Admit() bool {
	open := int64(len(incoming()))
	if !headroom.Current().Low() {
		beforeShortage.Store(open)
	}
	return open < beforeShortage.Load()+admittedInShortage && incoming().take()
}

// admittedInShortage is the number of further connections that a process accepts while it is low on memory. Health checks, consumers and
// the operator need them.
const admittedInShortage = 1024

var beforeShortage atomic.Int64

// Release undoes one successful Admit.
func Release() { <-incoming() }

func (s share) take() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// Dial calls dial when the share of outgoing connections has room. The connection counts until it
// is closed.
func Dial(ctx context.Context, dial func() (net.Conn, error)) (net.Conn, error) {
	return outgoing().dial(ctx, dial)
}

// Dialer returns d.DialContext, limited like Dial.
func Dialer(d *net.Dialer) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		return Dial(ctx, func() (net.Conn, error) { return d.DialContext(ctx, network, addr) })
	}
}

func (s share) dial(ctx context.Context, dial func() (net.Conn, error)) (net.Conn, error) {
	if !s.take() {
		if err := s.wait(ctx); err != nil {
			// Callers conclude from a dial error that nothing was sent.
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
		}
	}
	c, err := dial()
	if err != nil {
		<-s
		return nil, err
	}
	return &conn{c, sync.OnceFunc(func() { <-s })}, nil
}

func (s share) wait(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
	case <-time.After(dialWait):
	}
	return fmt.Errorf("the node's %d outgoing connections are all in use; raise its limit on open files", cap(s))
}

type conn struct {
	net.Conn
	release func()
}

func (c *conn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// SyscallConn keeps the socket's options within reach.
func (c *conn) SyscallConn() (syscall.RawConn, error) {
	if socket, ok := c.Conn.(syscall.Conn); ok {
		return socket.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}
