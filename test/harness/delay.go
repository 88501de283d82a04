package harness

import (
	"slices"
	"sync"
	"time"
)

// A link is one connection through a Network.
type link struct {
	// dialler is slow the first time: see Network.dialler.
	dialler  func() *Node
	acceptor *Node
}

// A delay slows the bytes from one node to another, on one link or, if that is nil, on all.
type delay struct {
	from, to *Node
	only     *link
	by       time.Duration
	ended    chan struct{}
}

// AllConnections makes Delay apply to every connection between the nodes, also to later ones.
const AllConnections = -1

// Delay holds each chunk that one node sends to another for a time, or until end is called. The other direction is not affected.
// connection counts their open connections from the oldest, and wraps around.
func (w *Network) Delay(from, to *Node, connection int, by time.Duration) (end func()) {
	w.mu.Lock()
	links := slices.Clone(w.links)
	w.mu.Unlock()
	links = slices.DeleteFunc(links, func(l *link) bool {
		return !(l.acceptor == to && l.dialler() == from || l.acceptor == from && l.dialler() == to)
	})
	d := &delay{from: from, to: to, by: by, ended: make(chan struct{})}
	if connection != AllConnections {
		if len(links) == 0 {
			return func() {}
		}
		d.only = links[connection%len(links)]
	}
	remove := register(&w.mu, &w.delays, d)
	end = sync.OnceFunc(func() {
		remove()
		close(d.ended)
	})
	w.tb.Cleanup(end)
	return end
}

// awaitDelays waits for the delays of a chunk that the link's dialler, or its acceptor, has sent.
func (w *Network) awaitDelays(l *link, fromAcceptor bool) {
	w.mu.Lock()
	delays := slices.Clone(w.delays)
	w.mu.Unlock()
	for _, d := range delays {
		dialler, acceptor := d.from, d.to
		if fromAcceptor {
			dialler, acceptor = acceptor, dialler
		}
		if (d.only == nil || d.only == l) && l.acceptor == acceptor && l.dialler() == dialler {
			select {
			case <-time.After(d.by):
			case <-d.ended:
			}
		}
	}
}

// register adds an item to a list that mu guards.
func register[T comparable](mu *sync.Mutex, list *[]T, item T) (remove func()) {
	mu.Lock()
	defer mu.Unlock()
	*list = append(*list, item)
	return func() {
		mu.Lock()
		defer mu.Unlock()
		*list = slices.DeleteFunc(*list, func(other T) bool { return other == item })
	}
}
