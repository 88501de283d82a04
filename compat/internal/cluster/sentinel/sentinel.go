package sentinel

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"tercet.dev/tercet/compat/internal/cluster/peers"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

const (
	// NameBytesMax bounds a master name.
	NameBytesMax = 256
	// namesMax limits the Sentinel master names that are remembered. The least recently used one is forgotten.
	namesMax = 256
	// pollEvery is how often the status is read during a failover, and checkEvery otherwise.
	pollEvery  = 100 * time.Millisecond
	checkEvery = time.Second
	// isolatedAfter is how long a node may be without a quorum before it disconnects its clients. With
	// the 2 s until it notices, that must end before commands time out: a Celery worker reconnects after
	// a disconnect, but exits on an error reply.
	isolatedAfter = time.Second
)

// Sentinel follows the leader for one node and tells its clients of changes.
//
// Clients ignore a change that does not carry their master name, and may subscribe on a node other than the one they asked. The nodes
// therefore exchange the names in use.
type Sentinel struct {
	// Configured are the master names that SENTINEL MASTERS lists.
	Configured []string
	Status     func() raft.Status
	Peers      *peers.Group
	// Publish sends an event under each of the master names. self is this node.
	Publish func(e *Event, names []string, self string)
	// Disconnect closes all client connections.
	Disconnect func()
	// Dismiss closes the connections that have needed the leader, after their replies. It spares those that work without a quorum.
	Dismiss func()

	// disconnected is set once the clients were disconnected for the present loss of the quorum.
	disconnected atomic.Bool

	// ports maps the names of nodes to their Sentinel ports. hasPort is set if this node has one.
	ports   sync.Map
	hasPort atomic.Bool

	mu sync.Mutex
	// used are the names that clients have asked any node about, most recent last.
	used []string
	// share triggers an exchange of master names with the other nodes. It is nil until the Sentinel is started.
	share chan struct{}
}

// Use records that a client has asked about a master name, so that failovers are announced under it.
func (s *Sentinel) Use(name string) {
	if s.remember(name) {
		s.requestExchange()
	}
}

// remember marks a master name as recently used, and reports whether it is new.
func (s *Sentinel) remember(name string) bool {
	if strings.ContainsFunc(name, unicode.IsSpace) { // clients would read the rest of it as the addresses of an event
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.used, name)
	switch {
	case i >= 0:
		s.used = slices.Delete(s.used, i, i+1)
	case len(s.used) == namesMax:
		s.used = slices.Delete(s.used, 0, 1)
	}
	s.used = append(s.used, name)
	return i < 0
}

func (s *Sentinel) usedNames() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.used)
}

func (s *Sentinel) requestExchange() {
	syncutil.Signal(s.share)
}

// ServeNames handles another node's exchange of master names: it remembers theirs and returns ours.
func (s *Sentinel) ServeNames(theirs [][]byte) (ours []peers.Item) {
	for _, name := range s.usedNames() {
		ours = append(ours, peers.Item{Key: name})
	}
	for _, name := range theirs {
		s.remember(string(name))
	}
	return ours
}

func (s *Sentinel) exchangeNames() {
	var ours [][]byte
	for _, name := range s.usedNames() {
		ours = append(ours, []byte(name))
	}
	theirs, _ := s.Peers.Others(peers.ExchangeMasterNames, ours...) // cannot fail: the names are far below the size limit
	for _, it := range theirs {
		s.remember(it.Key)
	}
}

// Start follows the leader until stop is closed. changed is signalled when the leader may have changed. It must be called before Use.
func (s *Sentinel) Start(wg *sync.WaitGroup, changed, stop <-chan struct{}) {
	s.share = make(chan struct{}, 1)
	// Exchange master names in a separate goroutine, so that a slow node cannot delay the announcement of a failover.
	wg.Go(func() {
		tick := time.Tick(checkEvery)
		for {
			select {
			case <-tick:
				s.fetchPorts()
			case <-s.share:
				s.exchangeNames()
			case <-stop:
				return
			}
		}
	})
	var f follower
	poll := s.step(&f, time.Now())
	wg.Go(func() {
		for {
			select {
			case <-changed:
			case <-time.After(poll):
			case <-stop:
				return
			}
			poll = s.step(&f, time.Now())
		}
	})
}

// WillDisconnect reports whether a node without a quorum has yet to disconnect its clients. An error reply must not come first:
// see isolatedAfter.
func (s *Sentinel) WillDisconnect() bool { return !s.disconnected.Load() && len(s.usedNames()) > 0 }

// Isolated reports whether the node has disconnected its clients, and still has no quorum.
func (s *Sentinel) Isolated() bool { return s.disconnected.Load() }

// follower is the state that the Sentinel keeps between its checks of the cluster's leader.
type follower struct {
	announced
	// closeAt is when connections are next closed. It is zero while the node has a quorum.
	closeAt time.Time
}

// step checks the cluster's status once: it announces changes to subscribers, and disconnects
// clients if the quorum has been lost for too long. It returns the time until the next check.
func (s *Sentinel) step(f *follower, now time.Time) time.Duration {
	st, used := s.Status(), s.usedNames()
	switch {
	case st.Health != raft.NoQuorum:
		f.closeAt = time.Time{}
		s.disconnected.Store(false)
	case f.closeAt.IsZero():
		f.closeAt = now.Add(isolatedAfter)
	case !now.Before(f.closeAt) && len(used) > 0:
		// Clients that do not subscribe to failover events look for a new master only when their connection breaks. Some come
		// back, because another sentinel still names this node.
		f.closeAt = now.Add(isolatedAfter)
		if s.disconnected.Load() {
			s.Dismiss()
		} else {
			s.Disconnect()
			s.disconnected.Store(true)
		}
	}
	previous := f.master.ID
	events := f.masterEvents(&st, now)
	if f.master.ID != "" && len(used) > 0 { // otherwise only an application's PSUBSCRIBE * would get them
		events = append(events, f.followerEvents(&st)...)
	}
	names := slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Configured, used))))
	for i := range events {
		s.Publish(&events[i], names, st.ID)
	}
	if f.master.ID != previous {
		s.requestExchange() // fetch the master names: this node may have just started or rejoined
	}
	if leader(&st) == nil || f.masterDown {
		return pollEvery
	}
	return checkEvery
}
