package push

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Bounds of requests. A subscription begins with startLimit requests at a time, and gets more while its endpoint
// answers and less when it does not.
const (
	startLimit = 16
	// requestsMax bounds the requests of one subscription.
	requestsMax = 1024
	// requestsFree is how many requests every subscription may have whatever the others do; all beyond that come
	// out of one pool.
	requestsFree = 4
	// poolMax is the size of that pool.
	poolMax = 4096
)

// Breaker.
const (
	// breakerFailures is how many requests in a row have to fail for the breaker to open.
	breakerFailures = 5
	// probeMin is the first pause before a probe; pauses double up to the subscription's retryAfterSeconds.
	probeMin = time.Second
)

// verdict is what an answer, or the lack of one, says of the endpoint.
type verdict uint8

const (
	// served: the endpoint answered, whatever it made of the message. A handler's error is one of these.
	served verdict = iota
	// overloaded: it could not be reached, did not answer in time, or answered 429 or 502 to 504.
	overloaded
	// told: it was overloaded, and that is no news.
	told
)

// breakerState is where a breaker is.
type breakerState uint8

const (
	// breakerClosed lets everything through.
	breakerClosed breakerState = iota
	// breakerOpen lets nothing through until the next probe is due.
	breakerOpen
	// breakerProbing waits for the answer to a probe.
	breakerProbing
)

func (b breakerState) String() string {
	return [...]string{"closed", "open", "probing"}[b]
}

// pool is what the requests beyond each subscription's own few have in common.
type pool struct {
	mu      sync.Mutex
	free    int
	waiting []*endpoint
}

// take takes a place, or promises to wake the endpoint when one is free.
func (p *pool) take(e *endpoint) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free > 0 {
		p.free--
		return true
	}
	if !e.inPool {
		e.inPool = true
		p.waiting = append(p.waiting, e)
	}
	return false
}

// give gives a place back. If somebody waits for one, the place is theirs, and they are to be told (awake) with no lock
// held: whoever gives one back must not be able to take it again before those who have waited longer.
func (p *pool) give() *endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.waiting) == 0 {
		p.free++
		return nil
	}
	e := p.waiting[0]
	p.waiting = p.waiting[1:]
	e.inPool = false
	return e
}

// An endpoint is how one subscription's URL fares: how many requests it may have at a time, whether it is worth
// asking at all, and what became of the requests so far. Two subscriptions with one URL are two endpoints: what one
// of them meets says nothing of the other's route.
type endpoint struct {
	pool *pool
	// probeMax is the longest pause between two probes.
	probeMax time.Duration
	most     int
	paused   bool

	// inPool is guarded by the pool.
	inPool bool

	mu       sync.Mutex
	limit    float64
	inflight int
	// stalled of them hold nobody up: what they wait for is not worth a place any more.
	stalled int
	// pooled of them have a place of the pool; offered is one that is about to be taken.
	pooled, offered int
	// growth is how many answers may still raise the limit because messages waited for a place.
	growth int
	// slow is set once the endpoint has been overloaded: from then on the limit grows by one a round.
	slow    bool
	waiters []*ticket
	// changed is closed and made anew when the breaker, or the number of places, changes.
	changed chan struct{}
	// turns wakes one of the lanes that would probe if another one did not.
	turns chan struct{}
	// opened ends when the breaker opens, and when the endpoint asks for a pause.
	opened context.Context
	open   context.CancelFunc

	breaker   breakerState
	failures  int
	openSince time.Time
	probeAt   time.Time
	probeGap  time.Duration
	notBefore time.Time
	// retired: nobody asks for messages on its behalf any more. What was granted is attempted, the breaker open or not.
	retired bool

	canary canaryState

	requests, succeeded, failed uint64
	lastError                   string
	lastErrorAt, lastPushAt     time.Time
	recent                      recentErrors
	health                      health
}

func newEndpoint(s *Subscription, p *pool) *endpoint {
	e := &endpoint{pool: p, probeMax: max(probeMin, time.Duration(s.RetryAfter)*time.Second), most: requestsMax, paused: s.Paused, changed: make(chan struct{}), turns: make(chan struct{}, 1)}
	if s.MaxConcurrency > 0 && s.Topic[len(s.Topic)-1] != '*' {
		e.most = int(min(int64(e.most), s.MaxConcurrency))
	}
	e.canary.wake = make(chan struct{}, 1)
	e.limit = float64(min(startLimit, e.most))
	e.opened, e.open = context.WithCancel(context.Background())
	return e
}

// changeLocked wakes the lanes that wait for a change of state, if there may be something for them to do: they are thousands, and a place
// that goes to a message that waited for one is none of theirs.
func (e *endpoint) changeLocked() {
	e.wakeCanariesLocked()
	if e.breaker == breakerClosed && e.roomLocked() <= 0 {
		return
	}
	close(e.changed)
	e.changed = make(chan struct{})
}

// placesLocked is how many requests may run, stalled requests and canaries included.
func (e *endpoint) placesLocked() int {
	return min(max(int(e.limit), 1)+e.stalled+e.canary.inflight, requestsMax)
}

// roomLocked is for how many messages there would be a place.
func (e *endpoint) roomLocked() int { return e.placesLocked() - e.inflight - len(e.waiters) }

// turn is what a lane may ask for.
type turn struct {
	// places is how many messages at most; 0 when the wait was given up.
	places int
	// probe: the breaker is open and this is the one that may try. It ends with probed.
	probe bool
	// broken is done when the breaker opens or the endpoint asks for a pause: what is waited for then should not be
	// waited for any more.
	broken context.Context
}

// await waits until it makes sense to ask for messages: the breaker is closed and a place is free, or a probe is
// due. A lane that has just looked for a message to probe with and found none passes notBefore.
func (e *endpoint) await(ctx context.Context, notBefore time.Time) (turn, error) {
	for {
		e.mu.Lock()
		now := time.Now()
		var until time.Time
		switch {
		case e.paused:
		case now.Before(e.notBefore):
			until = e.notBefore
		case e.breaker == breakerClosed:
			if room := e.roomLocked(); room > 0 {
				t := turn{places: room, broken: e.opened}
				e.mu.Unlock()
				return t, nil
			}
		case e.breaker == breakerOpen && !now.Before(e.probeAt) && !now.Before(notBefore):
			if len(e.waiters) == 0 {
				e.breaker = breakerProbing
				e.mu.Unlock()
				return turn{places: 1, probe: true}, nil
			}
			// What was granted before the breaker opened comes first.
			e.breaker, e.waiters[0].probe = breakerProbing, true
			e.inflight++
			e.nextLocked()
		case e.breaker == breakerOpen:
			until = e.probeAt
			if notBefore.After(until) {
				until = notBefore
			}
		case now.Before(notBefore):
			until = notBefore
		default: // another lane probes
			changed := e.changed
			e.mu.Unlock()
			select {
			case <-e.turns:
			case <-changed:
			case <-ctx.Done():
				return turn{}, context.Cause(ctx)
			}
			continue
		}
		changed := e.changed
		e.mu.Unlock()
		if err := waitUntil(ctx, changed, until); err != nil {
			return turn{}, err
		}
	}
}

// waitUntil waits for a signal, a time (zero: none), or the end of ctx.
func waitUntil(ctx context.Context, signal <-chan struct{}, until time.Time) error {
	var timer <-chan time.Time
	if !until.IsZero() {
		t := time.NewTimer(time.Until(until))
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-signal:
	case <-timer:
	}
	return nil
}

// pressed says that there were as many messages as places, and probably more: for a round of answers the limit grows
// whether or not all places are taken when one comes. They seldom are, since the next messages are a commit away.
func (e *endpoint) pressed() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.growth = int(e.limit)
}

// unprobed gives the right to probe back: there was no message to probe with. It wakes one lane, as thousands may wait and each gives it back.
func (e *endpoint) unprobed() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.breaker == breakerProbing {
		e.breaker = breakerOpen
		select {
		case e.turns <- struct{}{}:
		default:
		}
	}
}

// ticket is a request's place, or its position among those who wait for one.
type ticket struct {
	e *endpoint
	// probe: the request is the one that may try while the breaker is open. It is known once there is a place.
	probe bool
	// ready is closed once there is a place; nil for one that there was at once.
	ready chan struct{}
	// stalled and over are the request's; guarded by the endpoint.
	stalled, over bool
	// canary is known once there is a place; candidate is set while a waiting message could become one.
	canary    bool
	candidate *candidate
}

// enter takes a place for one request, or the last position among those who wait. A probe always has a place.
func (e *endpoint) enter(probe bool) *ticket {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.wakeCanariesLocked()
	t := &ticket{e: e, probe: probe}
	switch {
	case probe:
		e.inflight++
	case len(e.waiters) == 0 && e.admitLocked():
	default:
		t.ready = make(chan struct{})
		e.waiters = append(e.waiters, t)
		return t
	}
	e.lastPushAt = time.Now()
	return t
}

// wait returns once the place is there, or with an error when ctx ends first; the position is kept.
func (t *ticket) wait(ctx context.Context) error {
	if t.ready == nil {
		return nil
	}
	select {
	case <-t.ready:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// leave gives up the position, or the place that was given in the same moment.
func (t *ticket) leave() {
	t.e.mu.Lock()
	for i, w := range t.e.waiters {
		if w == t {
			t.e.waiters = append(t.e.waiters[:i], t.e.waiters[i+1:]...)
			t.e.changeLocked()
			t.e.mu.Unlock()
			return
		}
	}
	t.e.mu.Unlock()
	t.cancel()
}

// cancel gives back a place that no request was made with.
func (t *ticket) cancel() {
	t.end()
	t.e.cancelled(t.probe)
}

// stall gives the place of a request to others that goes on, and that nothing is expected of any more. It reports whether it is the only one.
func (t *ticket) stall(reason string) bool {
	e, now := t.e, time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	if t.over {
		return false
	}
	t.dropCanaryLocked()
	t.stalled = true
	e.canary.unreachable = false // it has connected
	e.stalled++
	e.lastError, e.lastErrorAt = reason, now
	e.recent.note(reason, now)
	if t.probe || !t.canary && e.breaker != breakerProbing { // an older request says nothing of the probe, and each would have another one sent
		e.overloadedLocked(now, 0)
	}
	e.pumpLocked()
	e.changeLocked()
	return e.stalled == 1
}

// inHand says that a handler has the message of a request that goes on. If that is a probe, the endpoint is back: the answer may take as long as
// the handler, and all others would wait for it.
func (t *ticket) inHand() {
	e := t.e
	e.mu.Lock()
	defer e.mu.Unlock()
	if !t.probe && !(t.canary && e.breaker != breakerClosed) || t.over {
		return
	}
	t.probe = false
	e.servedLocked(false)
	e.pumpLocked()
	e.changeLocked()
}

// end says that the request is over, before its place is given back, and reports whether an overload would be no news: it had stalled, it is a canary, or it is
// older than the probe that is under way, and says nothing of that.
func (t *ticket) end() bool {
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	t.dropCanaryLocked()
	t.over = true
	if t.stalled {
		t.e.stalled--
	}
	return t.stalled || t.canary || !t.probe && t.e.breaker == breakerProbing
}

// admitLocked takes a place if there is one.
func (e *endpoint) admitLocked() bool {
	if e.inflight >= e.placesLocked() || time.Now().Before(e.notBefore) || e.breaker != breakerClosed && !e.retired {
		return false
	}
	if !e.takeLocked() {
		return false
	}
	e.canary.admittedAt = time.Now()
	return true
}

// takeLocked counts one more request, unless it needs a place in the pool and there is none.
func (e *endpoint) takeLocked() bool {
	if e.inflight-e.pooled >= requestsFree {
		switch {
		case e.offered > 0:
			e.offered--
		case !e.pool.take(e):
			return false
		}
		e.pooled++
	}
	e.inflight++
	return true
}

// pumpLocked gives free places to those who wait for them.
func (e *endpoint) pumpLocked() {
	for len(e.waiters) > 0 && e.admitLocked() {
		e.nextLocked()
	}
}

// nextLocked tells the first who waits that there is a place.
func (e *endpoint) nextLocked() {
	close(e.waiters[0].ready)
	e.waiters = e.waiters[1:]
	e.lastPushAt = time.Now()
}

// retire lets what waits go on without regard to the breaker.
func (e *endpoint) retire() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.retired = true
	e.pumpLocked()
}

// release gives a place back with what the request said. reason is empty for a success; pause is what the endpoint asked
// for, 0 for nothing.
func (e *endpoint) release(v verdict, reason string, pause time.Duration) {
	now := time.Now()
	e.mu.Lock()
	full := e.inflight >= e.placesLocked() || e.growth > 0
	e.growth = max(e.growth-1, 0)
	e.inflight--
	var wake *endpoint
	if e.pooled > max(e.inflight-requestsFree, 0) {
		e.pooled--
		wake = e.pool.give()
	}
	e.requests++
	if reason == "" {
		e.succeeded++
	} else {
		e.failed++
		e.lastError, e.lastErrorAt = reason, now
		e.recent.note(reason, now)
	}
	switch v {
	case served:
		e.servedLocked(full)
	case overloaded:
		e.overloadedLocked(now, pause)
	case told:
	}
	e.health.note(reason != "", now)
	e.pumpLocked()
	e.changeLocked()
	e.mu.Unlock()
	wake.awake()
}

// cancelled gives a place back that no request was made with.
func (e *endpoint) cancelled(probe bool) {
	e.mu.Lock()
	e.inflight--
	var wake *endpoint
	if e.pooled > max(e.inflight-requestsFree, 0) {
		e.pooled--
		wake = e.pool.give()
	}
	if probe && e.breaker == breakerProbing {
		e.breaker = breakerOpen
	}
	e.pumpLocked()
	e.changeLocked()
	e.mu.Unlock()
	wake.awake()
}

// awake takes a place of the pool for those who wait, or passes it on.
func (e *endpoint) awake() {
	for e != nil {
		e.mu.Lock()
		e.offered++
		e.pumpLocked()
		var next *endpoint
		if e.offered > 0 {
			e.offered--
			next = e.pool.give()
		}
		e.changeLocked()
		e.mu.Unlock()
		e = next
	}
}

func (e *endpoint) servedLocked(full bool) {
	e.failures = 0
	if e.breaker != breakerClosed {
		e.breaker, e.probeGap, e.health = breakerClosed, 0, health{}
		e.limit = float64(min(startLimit, e.most)) // as a subscription begins: from 1 on it would take slow handlers hours
		e.opened, e.open = context.WithCancel(context.Background())
		return
	}
	switch {
	case !full:
		// More places would not have been used.
	case e.slow:
		e.limit += 1 / e.limit
	default:
		e.limit++
	}
	e.limit = min(e.limit, float64(e.most))
}

func (e *endpoint) overloadedLocked(now time.Time, pause time.Duration) {
	e.slow, e.growth = true, 0
	e.limit = max(e.limit/2, 1)
	e.failures++
	if pause > 0 {
		if at := now.Add(pause); at.After(e.notBefore) {
			e.notBefore = at
			// What was granted already waits for the end of it; what is parked asks anew then.
			time.AfterFunc(at.Sub(now), func() {
				e.mu.Lock()
				defer e.mu.Unlock()
				e.pumpLocked()
				e.changeLocked()
			})
			if e.breaker == breakerClosed {
				e.open()
				e.opened, e.open = context.WithCancel(context.Background())
			}
		}
	}
	switch {
	case e.breaker == breakerClosed && e.failures < breakerFailures:
		return
	case e.breaker == breakerClosed:
		e.openSince, e.probeGap = now, 0
		e.open()
	case e.breaker == breakerOpen:
		// A request from before it opened.
		return
	}
	e.breaker = breakerOpen
	e.limit = 1
	e.probeGap = min(max(2*e.probeGap, probeMin), e.probeMax)
	e.probeAt = now.Add(e.probeGap)
}

// snapshot describes the endpoint as of now.
type snapshot struct {
	state, breaker              string
	openSince, nextProbe        time.Time
	inflight, limit, stalled    int
	requests, succeeded, failed uint64
	lastError                   string
	lastErrorAt, lastPushAt     time.Time
	recent                      recentErrors
	health                      health
}

func (e *endpoint) snapshot() snapshot {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := snapshot{
		state: "active", breaker: e.breaker.String(), inflight: e.inflight - e.stalled, limit: max(int(e.limit), 1), stalled: e.stalled,
		requests: e.requests, succeeded: e.succeeded, failed: e.failed, lastError: e.lastError, lastErrorAt: e.lastErrorAt, lastPushAt: e.lastPushAt,
		recent: slices.Clone(e.recent), health: e.health.asOf(time.Now()),
	}
	switch {
	case e.paused:
		s.state = "paused"
	case e.breaker != breakerClosed:
		s.state, s.openSince, s.nextProbe = "failing", e.openSince, e.probeAt
	case time.Now().Before(e.notBefore):
		s.state = "throttled"
	case s.health.failing():
		s.state = "failing"
	}
	if e.notBefore.After(s.nextProbe) && s.state == "failing" && e.breaker != breakerClosed {
		s.nextProbe = e.notBefore
	}
	return s
}

// String is for logs.
func (s snapshot) String() string {
	return fmt.Sprintf("%s, breaker %s, %d of %d in flight", s.state, s.breaker, s.inflight, s.limit)
}
