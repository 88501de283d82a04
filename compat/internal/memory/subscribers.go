package memory

import (
	"cmp"
	"net"
	"slices"
	"sync"

	"tercet.dev/tercet/internal/sys/sockbuf"
)

// subscriber is a client whose output grows without its asking, and which is therefore the first to be disconnected in a shortage.
type subscriber struct {
	client     *Client
	conn       net.Conn
	disconnect func()
	// bytes is its backlog during an eviction.
	bytes int64
}

type subscribers struct {
	mu  sync.Mutex
	all map[*Client]subscriber
}

// AddSubscriber lets a shortage evict the client. disconnect is then called on a new goroutine.
func (m *Client) AddSubscriber(conn net.Conn, disconnect func()) {
	s := &m.budgets.subscribers
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[*Client]subscriber{}
	}
	s.all[m] = subscriber{client: m, conn: conn, disconnect: disconnect}
}

// RemoveSubscriber undoes AddSubscriber, once the client's output is freed.
func (m *Client) RemoveSubscriber() {
	s := &m.budgets.subscribers
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, m)
}

// EvictSubscribers implements headroom.Evictor. A backlog includes what waits in the kernel.
func (b *Budgets) EvictSubscribers(least, most int64) (freed int64) {
	return b.subscribers.evict(least, most, func(s subscriber) int64 { return s.client.backlog.Load() + sockbuf.Unsent(s.conn) })
}

// evict is a headroom.Evictor for some measure of the backlog. It counts the earlier victims that have yet to close.
func (s *subscribers) evict(least, most int64, backlog func(subscriber) int64) (freed int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var candidates []subscriber
	var total int64
	for _, sub := range s.all {
		sub.bytes = backlog(sub)
		total += sub.bytes
		if sub.client.evicted.Load() {
			freed += sub.bytes
		} else if sub.bytes > 0 {
			candidates = append(candidates, sub)
		}
	}
	if total < least {
		return 0
	}
	slices.SortFunc(candidates, func(a, b subscriber) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, sub := range candidates {
		// The margin above least is not worth a subscriber that is far less behind than the worst.
		if freed >= most || freed >= least && sub.bytes < candidates[0].bytes/2 {
			break
		}
		freed += sub.bytes
		sub.client.evicted.Store(true)
		sockbuf.DiscardOnClose(sub.conn)
		go sub.disconnect()
	}
	return freed
}
