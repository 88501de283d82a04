// Package connector gives Valkey clients one address for a cluster. It runs beside the application, and moves each
// connection to another node when its node fails, without closing it. DESIGN.md says why each command then takes
// effect once.
package connector

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat/internal/held"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
)

// Options configure a Connector. Nodes is required.
type Options struct {
	// Nodes are the addresses of the nodes' Valkey ports.
	Nodes []string
	// TLS, if set, secures the connections to the nodes.
	TLS *tls.Config
	// Insecure serves clients on other machines even if the nodes ask the connector for no password.
	Insecure bool
	// Logger receives the log; the default discards it.
	Logger hclog.Logger
	// Silence is how long a node may leave a probe unanswered (default 1 s).
	Silence time.Duration
	// Patience is how long a command waits for any node to answer before its connection is closed. The default is
	// 4.5 s, like the nodes' wait for a leader.
	Patience time.Duration
	// WriteTimeout is how long a client with a large backlog may leave its replies unread (default 60 s, as at a node).
	WriteTimeout time.Duration
	// BufferBytes bounds the commands and replies of all clients (default limits.ConnectorBufferBytesMax).
	BufferBytes int64
}

// Connector serves clients. Its methods may be called from any goroutine.
type Connector struct {
	opts    Options
	log     hclog.Logger
	cluster *cluster
	holder  *held.Holder
	holds   holdLink
	// buffered counts the bytes of all sessions' commands and replies.
	buffered atomic.Int64

	// ctx ends with Close, and accepting with Shutdown too.
	ctx, accepting        context.Context
	cancel, stopAccepting context.CancelFunc
	monitors, serving     sync.WaitGroup

	mu sync.Mutex
	// spare has the identities of closed connections. Reusing them spares the cluster a record for each short one.
	spare []identity
}

// identity names a connection in the cluster. A link begins the next epoch, and a command takes the next number.
type identity struct {
	token       string
	epoch, next uint64
}

// New returns a Connector, which probes the nodes until it is closed.
func New(o Options) (*Connector, error) {
	if len(o.Nodes) == 0 {
		return nil, errors.New("connector: no nodes")
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.Silence <= 0 {
		o.Silence = time.Second
	}
	if o.Patience <= 0 {
		o.Patience = 4500 * time.Millisecond
	}
	if o.WriteTimeout <= 0 {
		o.WriteTimeout = time.Minute
	}
	if o.BufferBytes <= 0 {
		o.BufferBytes = limits.ConnectorBufferBytesMax
	}
	c := &Connector{opts: o, log: o.Logger}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.accepting, c.stopAccepting = context.WithCancel(c.ctx)
	c.cluster = newCluster(c.ctx, &c.opts)
	for _, n := range c.cluster.nodes {
		c.monitors.Go(func() { c.cluster.monitor(n) })
	}
	c.holds.c = c
	c.holder = held.NewConnectorHolder(c.holds.call, c.log)
	c.holder.Start()
	return c, nil
}

// Ready returns nil if a node with a quorum answers. Otherwise the error says what is wrong with each node.
func (c *Connector) Ready() error { return c.cluster.ready() }

// Serve answers the clients of a listener until Shutdown or Close, and then returns nil. It closes the listener.
func (c *Connector) Serve(l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(c.accepting, func() { l.Close() })()
	for {
		nc, err := l.Accept()
		switch {
		case err == nil:
			c.accept(nc)
		case c.accepting.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		default: // such as a lack of file descriptors
			c.log.Warn("cannot accept connections", "error", err)
			syncutil.Sleep(c.accepting, time.Second)
		}
	}
}

func (c *Connector) accept(nc net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.accepting.Err() != nil {
		nc.Close()
		return
	}
	id := identity{token: rand.Text(), next: 1}
	if last := len(c.spare) - 1; last >= 0 {
		id, c.spare = c.spare[last], c.spare[:last]
	}
	c.serving.Go(newSession(c, nc, id).serve)
}

func (c *Connector) reuse(id identity) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.spare = append(c.spare, id)
}

// reserve counts n more buffered bytes, and reports whether they fit. n may be negative.
func (c *Connector) reserve(n int) bool {
	if c.buffered.Add(int64(n)) > c.opts.BufferBytes && n > 0 {
		c.buffered.Add(int64(-n))
		return false
	}
	return true
}

// Shutdown stops taking connections and commands, and lets those that have arrived finish. When ctx ends it closes
// the rest at once.
func (c *Connector) Shutdown(ctx context.Context) {
	defer context.AfterFunc(ctx, c.cancel)()
	c.mu.Lock()
	c.stopAccepting()
	c.mu.Unlock()
	c.serving.Wait()
	c.holder.Flush(ctx)
	c.cancel()
	c.holder.Close()
	c.holds.close()
	c.monitors.Wait()
}

// Close closes all connections at once. The cluster returns the unconfirmed pops as after a crash.
func (c *Connector) Close() {
	c.cancel()
	c.Shutdown(c.ctx)
}
