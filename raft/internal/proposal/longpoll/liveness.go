package longpoll

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// pingTimeout is how long a waiter keeps its turn while its node does not answer. It is also the interval between pings to a silent node.
const pingTimeout = 500 * time.Millisecond

// Liveness keeps a delivery that cannot be repeated from a node that has died. The connection of a frozen or unplugged node stays open
// for seconds, and so do its waits. Such a delivery therefore needs an answer that the node gave after the data had arrived.
type Liveness struct {
	// Ping returns nil once a node has answered a request.
	Ping func(ctx context.Context, node proto.NodeID) error
	// Spawn runs f on a goroutine, unless this node is stopping.
	Spawn func(f func()) bool
	// Changed is called, without a lock held, when a ping has ended.
	Changed func()

	mu    sync.Mutex
	nodes map[proto.NodeID]*contact
}

type contact struct {
	// heard is the latest time at which the node is known to have run.
	heard time.Time
	// silent is set if the last ping failed, and nothing has arrived since.
	pinging, silent bool
}

// A verdict says what to do with a waiter whose turn has come.
type verdict uint8

const (
	// serve: its node has answered.
	serve verdict = iota
	// await: its node is about to answer, and later waiters must not overtake it.
	await
	// skip: its node is silent.
	skip
)

func (l *Liveness) contactLocked(node proto.NodeID) *contact {
	c := l.nodes[node]
	if c == nil {
		c = new(contact)
		if l.nodes == nil {
			l.nodes = map[proto.NodeID]*contact{}
		}
		l.nodes[node] = c
	}
	return c
}

// Heard notes that a request has arrived from a node. A busy node thus needs no ping.
func (l *Liveness) Heard(node proto.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.contactLocked(node)
	c.heard, c.silent = time.Now(), false
}

// check decides whether a node may get data that has been there since the given time, and pings it if not. The zero time stands for data
// in the entry that is being built, which no answer can cover yet. The empty node is the leader itself.
func (l *Liveness) check(node proto.NodeID, since time.Time) verdict {
	if node == "" {
		return serve
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.contactLocked(node)
	switch {
	case since.IsZero():
	case !c.heard.Before(since):
		return serve
	case !c.pinging:
		c.pinging = l.Spawn(func() { l.ping(node, c) })
	}
	if c.silent {
		return skip
	}
	return await
}

func (l *Liveness) ping(node proto.NodeID, c *contact) {
	ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
	defer cancel()
	sent := time.Now()
	err := l.Ping(ctx, node)
	if err != nil {
		<-ctx.Done() // a refused connection must not cause a busy loop
	}
	l.mu.Lock()
	if err == nil && c.heard.Before(sent) {
		c.heard = sent
	}
	c.pinging, c.silent = false, c.heard.Before(sent)
	l.mu.Unlock()
	l.Changed()
}
