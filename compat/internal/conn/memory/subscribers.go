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

// SetShared records the size of the large messages that the client has yet to read. All their subscribers share one copy.
func (m *Client) SetShared(bytes int) { m.shared.Store(int64(bytes)) }

// totals returns the sum of the subscribers' own backlogs, and the sum and the maximum of their shared bytes.
func (s *subscribers) totals() (own, shared, sharedMax int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for m := range s.all {
		n := m.shared.Load()
		own, shared, sharedMax = own+m.backlog.Load(), shared+n, max(sharedMax, n)
	}
	return own, shared, sharedMax
}

// SubscriberBacklog implements headroom.Evictor.Backlog.
func (b *Budgets) SubscriberBacklog() int64 {
	own, _, sharedMax := b.subscribers.totals()
	return own + sharedMax
}

// EvictSubscribers implements headroom.Evictor.Evict. A backlog includes what waits in the kernel. Large messages count once, divided
// among their subscribers.
func (b *Budgets) EvictSubscribers(least, most int64) (freed int64) {
	_, shared, sharedMax := b.subscribers.totals()
	return b.subscribers.evict(least, most, func(s subscriber) int64 {
		return s.client.backlog.Load() + sockbuf.Unsent(s.conn) + s.client.shared.Load()*sharedMax/max(shared, 1)
	})
}

// evict is headroom.Evictor.Evict for some measure of the backlog. It counts the earlier victims that have yet to close.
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
