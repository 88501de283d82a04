// Package failover chooses which of a client's URLs gets its requests, and notices a node that has gone silent, as after the
// loss of its host or zone. The JavaScript and Python clients follow the same rules, and test/workers checks all three.
//
// A slow request says nothing about its node: it may be a long poll, a large upload, or wait for a disk. So the node itself is
// probed, and it is left only if another node responds while it does not:
//
//	last response ──── 0.6 s ────► probe it ── 0.2 s ──► probe the others ── one responds ──► leave it
//
// Time is counted in ticks of a timer, so a pause of the client is one tick and no evidence. Nothing runs while no request is
// in flight.
package failover

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"
)

const (
	tick = 100 * time.Millisecond
	// probeTicks is the silence after which a node is probed, and the least time between two of its probes. Together with
	// searchInterval it keeps an idle worker below two probes a second.
	probeTicks = 6
	// loneProbeTicks replaces it if there is no other node to move to.
	loneProbeTicks = 20
	// suspectTicks is the silence after which the other nodes are probed.
	suspectTicks = 8
	// giveUpTicks is the silence after which a request fails, whether or not another node responds.
	giveUpTicks  = 70
	probeTimeout = 5 * time.Second
	// silentFor is how long a failover passes over a node that was left for its silence.
	silentFor = 10 * time.Second
)

// ErrSilent is the cause with which a request at a silent node is ended.
var ErrSilent = errors.New("the server stopped responding")

// A Probe asks the node at a URL for any response. The response's body is closed.
type Probe func(context.Context, *url.URL) (*http.Response, error)

// A List is the nodes of one client. It is safe for concurrent use.
type List struct {
	nodes []*Node
	probe Probe
	// after is time.AfterFunc, except in a test.
	after func(time.Duration, func())

	mu      sync.Mutex
	current *Node
	pinned  bool
	ticking bool
	ticks   int
	leader  leaderSearch
}

// A Node is one URL of a List.
type Node struct {
	URL  *url.URL
	list *List

	requests map[*Request]struct{}
	// silent counts the ticks with requests in flight since the last response. stalled does the same, but a refused connection
	// also resets it: the node may be stopping, and finish what it has.
	silent, stalled int
	// suspectedAt and respondedAt are values of List.ticks, or 0. A response of status 500 or more may be a proxy's, and does
	// not set respondedAt.
	suspectedAt, respondedAt int
	// endProbe is set while the probe that began at probedAt is in flight.
	endProbe context.CancelFunc
	probedAt time.Time
	// leftAt is when the client last left the node. leftSilent is set if it was silent then, and still is.
	leftAt     time.Time
	leftSilent bool
	role       role
}

// New returns a List that starts with the first URL.
func New(urls []*url.URL, probe Probe) *List {
	l := &List{probe: probe, ticks: 1, after: func(d time.Duration, f func()) { time.AfterFunc(d, f) }}
	for _, u := range urls {
		l.nodes = append(l.nodes, &Node{URL: u, list: l, requests: map[*Request]struct{}{}})
	}
	l.current = l.nodes[0]
	return l
}

// Pin makes the List move only when Leave is called.
func (l *List) Pin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pinned = true
}

// Close ends the probes in flight. The List remains usable.
func (l *List) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endProbes()
}

// Current returns the node for a new request.
func (l *List) Current() *Node {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

// Leave moves on to the next node after an error. Callers that fail together move on only once.
func (n *Node) Leave() {
	l := n.list
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current != n || len(l.nodes) == 1 {
		return
	}
	n.leftAt = time.Now()
	others := l.others(n)
	next := slices.IndexFunc(others, func(m *Node) bool { return !m.leftSilent || n.leftAt.Sub(m.leftAt) >= silentFor })
	l.current = others[max(next, 0)]
}

// others returns the nodes after n, then those before it.
func (l *List) others(n *Node) []*Node {
	i := slices.Index(l.nodes, n)
	return slices.Concat(l.nodes[i+1:], l.nodes[:i])
}

// A Request is in flight at a node, from Begin to End.
type Request struct {
	node    *Node
	beganAt int
	// left is nil once it has been called.
	left   func()
	giveUp context.CancelCauseFunc
}

// Begin starts to watch the node for a request. If the client leaves the node for its silence, left is called once, and the
// request can be copied to Current. After a long silence giveUp is called with ErrSilent. Neither may block.
func (n *Node) Begin(left func(), giveUp context.CancelCauseFunc) *Request {
	l := n.list
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &Request{node: n, beganAt: l.ticks, left: left, giveUp: giveUp}
	n.requests[r] = struct{}{}
	if !l.ticking {
		l.ticking = true
		l.after(tick, l.tick)
	}
	l.searchLeader()
	return r
}

// Responded notes the head of the request's response.
func (r *Request) Responded(res *http.Response) {
	r.node.list.mu.Lock()
	defer r.node.list.mu.Unlock()
	r.node.responded(res)
}

// End follows the end of the response, or the request's failure.
func (r *Request) End() {
	r.node.list.mu.Lock()
	defer r.node.list.mu.Unlock()
	delete(r.node.requests, r)
}

func (n *Node) responded(res *http.Response) {
	n.silent, n.stalled, n.suspectedAt, n.leftSilent = 0, 0, 0, false
	if res.StatusCode < http.StatusInternalServerError {
		n.respondedAt = n.list.ticks
	}
	n.noteRole(res.Header)
}

func (l *List) tick() {
	l.mu.Lock()
	l.ticks++
	l.ticking = false
	var left []func()
	for _, n := range l.nodes {
		if len(n.requests) > 0 {
			l.ticking = true
			left = append(left, n.watch()...)
		}
	}
	switch {
	case l.ticking:
		l.searchLeader()
		l.after(tick, l.tick)
	case !l.leader.enabled: // a search outlasts the request that began it
		l.endProbes()
	}
	l.mu.Unlock()
	for _, f := range left {
		f()
	}
}

// watch counts one tick for a node with requests in flight. If it leaves the node, it returns their functions to call.
func (n *Node) watch() (left []func()) {
	l := n.list
	n.silent++
	n.stalled++
	alone := l.pinned || len(l.nodes) == 1
	if n.silent >= loneProbeTicks || n.silent >= probeTicks && !alone {
		n.startProbe()
	}
	if n.silent < suspectTicks {
		return nil
	}
	movable := false
	for r := range n.requests {
		movable = movable || r.left != nil
		if min(n.stalled, l.ticks-r.beganAt) > giveUpTicks {
			r.giveUp(ErrSilent)
		}
	}
	if alone || !movable {
		n.suspectedAt = 0
		return nil
	}
	if n.suspectedAt == 0 {
		n.suspectedAt = l.ticks
	}
	responders := slices.DeleteFunc(l.others(n), func(m *Node) bool { return m.respondedAt < n.suspectedAt })
	if len(responders) == 0 {
		for _, m := range l.others(n) {
			m.startProbe()
		}
		return nil
	}
	n.suspectedAt, n.leftAt, n.leftSilent = 0, time.Now(), true
	if l.current == n {
		l.current = responders[max(slices.IndexFunc(responders, n.isLedBy), 0)]
	}
	for r := range n.requests {
		if r.left != nil {
			left = append(left, r.left)
			r.left = nil
		}
	}
	return left
}

// startProbe probes the node, unless that is being done or has just been.
func (n *Node) startProbe() {
	l := n.list
	if n.endProbe != nil || time.Since(n.probedAt) < probeTicks*tick {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	n.endProbe, n.probedAt = cancel, time.Now()
	go func() {
		defer cancel()
		res, err := l.probe(ctx, n.URL) //nolint:bodyclose // a Probe closes it
		l.mu.Lock()
		defer l.mu.Unlock()
		n.endProbe = nil
		if err == nil {
			n.responded(res)
		} else if !isTimeout(err) {
			n.stalled = 0
		}
	}()
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

func (l *List) endProbes() {
	for _, n := range l.nodes {
		if n.endProbe != nil {
			n.endProbe()
		}
	}
}
