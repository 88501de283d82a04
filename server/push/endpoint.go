package push

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/syncutil"
)

// Concurrency limits. A subscription starts with startLimit slots for requests. The limit rises while its endpoint responds, and falls when
// the endpoint is overloaded.
const (
	startLimit = 16
	// requestsMax limits the concurrent push requests of one subscription.
	requestsMax = 1024
	// requestsFree is the number of concurrent requests guaranteed to each subscription. Further ones draw on a shared pool.
	requestsFree = 4
	// poolMax limits the concurrent requests of all subscriptions together, beyond those guaranteed to each.
	poolMax = 4096
)

// Circuit breaker settings.
const (
	// breakerFailures is how many requests in a row have to fail for the breaker to open.
	breakerFailures = 5
	// probeMin is the first pause before an open circuit breaker sends a probe. Pauses double up to retryAfterSeconds.
	probeMin = time.Second
)

// verdict classifies the outcome of a push request, for the circuit breaker and the adaptive concurrency limit.
type verdict uint8

const (
	// served: the endpoint responded and was not overloaded. That includes a handler's errors.
	served verdict = iota
	// overloaded: the endpoint was unreachable, timed out, or responded with 429 or 502 to 504.
	overloaded
	// ignoredOverload is an overload that must not affect the circuit breaker or the concurrency limit, for example because the request was
	// already counted as a failure when it stalled.
	ignoredOverload
)

type breakerState uint8

const (
	// breakerClosed lets everything through.
	breakerClosed breakerState = iota
	// breakerOpen lets nothing through until the next probe is due.
	breakerOpen
	// breakerProbing (half-open) waits for the response to a probe.
	breakerProbing
)

func (b breakerState) String() string {
	return [...]string{"closed", "open", "probing"}[b]
}

// pool is a semaphore, shared by all subscriptions, for concurrent push requests beyond the few that each is guaranteed.
type pool struct {
	mu      sync.Mutex
	free    int
	waiting []*endpoint
}

// take acquires one slot of the shared concurrency pool. If none is free, it queues the endpoint for one and returns false.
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

// give returns a slot to the shared concurrency pool. If an endpoint is waiting, the slot passes directly to it, so that the caller cannot
// take it back out of turn. The caller must then call offerPoolSlot on the result, with no lock held.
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

// An endpoint holds one subscription's concurrency limit, circuit breaker and request statistics. Two subscriptions with the same URL have
// separate endpoints, so that failures of one do not slow the other.
type endpoint struct {
	pool *pool
	// probeMax is the longest pause between two probe requests of an open circuit breaker.
	probeMax time.Duration
	paused   bool

	// inPool is set while the endpoint is queued for a slot of the shared concurrency pool. The pool's mutex guards it.
	inPool bool

	mu       sync.Mutex
	limit    float64
	maxLimit int
	// mayReceiveAhead is set if the engine leases at most maxLimit messages at a time, one for each request, and a wasted delivery
	// neither loses a message nor is its only one.
	mayReceiveAhead bool
	inflight        int
	// stalled counts the running requests that are no longer expected to succeed. They do not count against the concurrency limit.
	stalled int
	// pooled counts the requests that hold a slot of the shared concurrency pool, offered the slots granted but not yet used.
	pooled, offered int
	// growth is how many more responses may raise the concurrency limit even though the limit is not reached. It is set when more messages
	// are probably waiting.
	growth int
	// slowStartOver is set after the first overload. Slow start then ends: the concurrency limit grows only by one per round of requests.
	slowStartOver bool
	waiters       []*ticket
	// changed is closed and replaced when the circuit breaker's state or the number of free concurrency slots changes.
	changed chan struct{}
	// turns wakes one waiting worker when another has given up its turn to send the circuit breaker's probe.
	turns chan struct{}
	// opened is a context that is canceled when the circuit breaker opens or the endpoint sends Retry-After.
	opened context.Context
	open   context.CancelFunc

	breaker   breakerState
	failures  int
	openSince time.Time
	probeAt   time.Time
	probeGap  time.Duration
	notBefore time.Time
	// retired is set once the subscription has stopped. Messages that are already leased are then attempted even if the breaker is open.
	retired bool

	canary canaryState

	requests, succeeded, failed uint64
	lastPushAt                  time.Time
	recent                      recentErrors
	health                      health
}

func newEndpoint(s *target, p *pool) *endpoint {
	e := &endpoint{pool: p, probeMax: max(probeMin, time.Duration(s.RetryAfter)*time.Second), limit: startLimit, maxLimit: requestsMax, paused: s.Paused, changed: make(chan struct{}), turns: make(chan struct{}, 1)}
	e.canary.wake = make(chan struct{}, 1)
	e.opened, e.open = context.WithCancel(context.Background())
	e.bound(s, s.effectiveIn(nil))
	return e
}

// bound caps the concurrency limit at maxConcurrency. That applies per topic, so it does not cap a prefix.
func (e *endpoint) bound(s *target, effective settings.Effective) {
	most := min(cmp.Or(effective.MaxConcurrency, requestsMax), requestsMax)
	e.mu.Lock()
	defer e.mu.Unlock()
	if s.Topic[len(s.Topic)-1] == '*' {
		return
	}
	e.mayReceiveAhead = most == effective.GroupConcurrency && s.BatchSize == 0 &&
		(effective.MaxDeliveries == 0 || effective.MaxDeliveries > 1 && effective.Park == settings.On)
	if most == e.maxLimit {
		return
	}
	if !e.slowStartOver {
		e.limit = max(e.limit, startLimit)
	}
	e.maxLimit, e.limit = most, min(e.limit, float64(most))
	e.admitWaitersLocked()
	e.notifyLocked()
}

// notifyLocked wakes the waiting workers, unless the circuit breaker is closed and no concurrency slot is free. There can be thousands of
// workers, so needless wake-ups matter.
func (e *endpoint) notifyLocked() {
	e.wakeCanariesLocked()
	if e.breaker == breakerClosed && e.freeSlotsLocked() <= 0 && !e.aheadLocked() {
		return
	}
	close(e.changed)
	e.changed = make(chan struct{})
}

// slotsLocked returns the concurrency limit, plus the extra room for stalled requests and test pushes (canaries).
func (e *endpoint) slotsLocked() int {
	return min(max(int(e.limit), 1)+e.stalled+e.canary.inflight, requestsMax)
}

// freeSlotsLocked returns how many more requests the concurrency limit allows, after those that are already queued.
func (e *endpoint) freeSlotsLocked() int { return e.slotsLocked() - e.inflight - len(e.waiters) }

// aheadLocked reports whether the worker may receive without a free slot. That is so while only the engine's limit holds a healthy
// endpoint back: the receive then gets a message when a handler has settled one, and is about to respond.
func (e *endpoint) aheadLocked() bool {
	return e.mayReceiveAhead && int(e.limit) == e.maxLimit && e.failures == 0 && e.stalled == 0 && len(e.waiters) < e.maxLimit
}

// permit is a worker's permission to receive messages, granted by the endpoint's circuit breaker and concurrency limit.
type permit struct {
	// slots is how many more concurrent requests the endpoint allows, or 0 if the wait was canceled.
	slots int
	// ahead is set if slots includes those in use (see aheadLocked).
	ahead bool
	// probe is set if this worker may send the one probe request of an open circuit breaker. If it finds no message, it must call
	// cancelProbe.
	probe bool
	// interrupted is canceled when the breaker opens or the endpoint sends Retry-After. The worker must then stop its long poll.
	interrupted context.Context
}

// await blocks until the worker may receive messages: the circuit breaker is closed and a concurrency slot is free, or the breaker's probe
// is due. A worker that has just found no message to probe with passes notBefore to delay its next probe.
func (e *endpoint) await(ctx context.Context, notBefore time.Time) (permit, error) {
	for {
		e.mu.Lock()
		now := time.Now()
		var until time.Time
		switch {
		case e.paused:
		case now.Before(e.notBefore):
			until = e.notBefore
		case e.breaker == breakerClosed:
			t := permit{slots: e.freeSlotsLocked(), ahead: e.aheadLocked(), interrupted: e.opened}
			if t.ahead {
				t.slots = e.maxLimit
			}
			if t.slots > 0 {
				e.mu.Unlock()
				return t, nil
			}
		case e.breaker == breakerOpen && !now.Before(e.probeAt) && !now.Before(notBefore):
			if len(e.waiters) == 0 {
				e.breaker = breakerProbing
				e.mu.Unlock()
				return permit{slots: 1, probe: true}, nil
			}
			// Use a queued request, whose message was leased before the circuit breaker opened, as the breaker's probe.
			e.breaker, e.waiters[0].probe = breakerProbing, true
			e.inflight++
			e.nextLocked()
		case e.breaker == breakerOpen:
			until = later(e.probeAt, notBefore)
		case now.Before(notBefore):
			until = notBefore
		default: // another worker is sending the circuit breaker's probe, so wait for the result
			changed := e.changed
			e.mu.Unlock()
			select {
			case <-e.turns:
			case <-changed:
			case <-ctx.Done():
				return permit{}, context.Cause(ctx)
			}
			continue
		}
		changed := e.changed
		e.mu.Unlock()
		if err := waitUntil(ctx, changed, until); err != nil {
			return permit{}, err
		}
	}
}

func later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// waitUntil waits for a signal, a time (zero: none), or the end of ctx.
func waitUntil(ctx context.Context, wake <-chan struct{}, until time.Time) error {
	var timer <-chan time.Time
	if !until.IsZero() {
		timer = time.After(time.Until(until))
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-wake:
	case <-timer:
	}
	return nil
}

// noteBacklog records that a receive returned a message for every free concurrency slot, so more messages are probably waiting. For one
// round of responses, the concurrency limit then grows even if some slots are idle. Some usually are, because leasing the next message
// takes a Raft commit.
func (e *endpoint) noteBacklog() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.growth = int(e.limit)
}

// cancelProbe gives up a worker's turn to send the circuit breaker's probe, because it found no message. It wakes only one other worker,
// since thousands may be waiting.
func (e *endpoint) cancelProbe() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.breaker == breakerProbing {
		e.breaker = breakerOpen
		syncutil.Signal(e.turns)
	}
}

// ticket is a request's concurrency slot, or its position in the queue for one.
type ticket struct {
	e *endpoint
	// probe is set if the request is the probe of an open circuit breaker. It is valid once the request is admitted.
	probe bool
	// ready is closed when the concurrency limit admits the request. It is nil if the request was admitted at once.
	ready chan struct{}
	// stalled and over record that the request has stalled or ended. The endpoint's mutex guards them.
	stalled, over bool
	// canary is set if the admitted request is an out-of-order test push. candidate is set while the queued request is eligible to become
	// one.
	canary    bool
	candidate *candidate
}

// enter admits one request under the concurrency limit, or queues it. A circuit breaker probe is always admitted.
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

// wait blocks until the concurrency limit admits the request. If ctx ends first it returns an error, and the request stays queued.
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

// waited reports whether the request was queued. A seek, an expiry or the virtual clock may have ended its leases meanwhile.
func (t *ticket) waited() bool { return t.ready != nil }

// leave removes the request from the endpoint's queue, or returns its concurrency slot if it has just been admitted.
func (t *ticket) leave() {
	t.e.mu.Lock()
	if i := slices.Index(t.e.waiters, t); i >= 0 {
		t.e.waiters = slices.Delete(t.e.waiters, i, i+1)
		t.e.notifyLocked()
		t.e.mu.Unlock()
		return
	}
	t.e.mu.Unlock()
	t.cancel()
}

// cancel returns a concurrency slot that was not used for a request.
func (t *ticket) cancel() {
	t.end()
	e := t.e
	e.mu.Lock()
	wake := e.returnSlotLocked()
	if t.probe && e.breaker == breakerProbing {
		e.breaker = breakerOpen
	}
	e.admitWaitersLocked()
	e.notifyLocked()
	e.mu.Unlock()
	wake.offerPoolSlot()
}

// finish returns the concurrency slot of a request that was made, and records its outcome. failure is empty for a success.
func (t *ticket) finish(a outcome, failure string) {
	// An overload response with Retry-After always affects the circuit breaker and the concurrency limit, even if the request stalled or
	// was a test push.
	if t.end() && a.verdict == overloaded && a.pause == 0 {
		a.verdict = ignoredOverload
	}
	t.e.release(a.verdict, failure, a.pause)
	t.observe(&a)
}

// stall frees the concurrency slot of a request that is still running but no longer expected to succeed. It reports whether this is the
// endpoint's only stalled request.
func (t *ticket) stall(reason string) bool {
	e, now := t.e, time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	if t.over || t.stalled {
		return false
	}
	t.dropCanaryLocked()
	t.stalled = true
	e.canary.unreachable = false // a stalled request did connect, so the endpoint is reachable
	e.stalled++
	e.recent.note(reason, now)
	// Count the stalled request as an overload, with two exceptions that would each trigger a needless probe: a test push (canary), and an
	// older request that stalls while the circuit breaker's probe is running.
	if t.probe || !t.canary && e.breaker != breakerProbing {
		e.overloadedLocked(now, 0)
	}
	e.admitWaitersLocked()
	e.notifyLocked()
	return e.stalled == 1
}

func (t *ticket) hasStalled() bool {
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	return t.stalled
}

// handlerStarted records that a handler is working on the request's message. If the request is a probe or a test push (canary), this closes
// the circuit breaker at once, because the response may take as long as the handler and would block all other messages.
func (t *ticket) handlerStarted() {
	e := t.e
	e.mu.Lock()
	defer e.mu.Unlock()
	if !t.probe && !(t.canary && e.breaker != breakerClosed) || t.over {
		return
	}
	t.probe = false
	e.servedLocked(false)
	e.admitWaitersLocked()
	e.notifyLocked()
}

// end marks the request as finished; call it before releasing its concurrency slot. It reports whether an overload response should be
// ignored: the request had stalled, is a test push (canary), or started before the circuit breaker's running probe.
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

// admitLocked takes a concurrency slot if one is free and the endpoint accepts requests now.
func (e *endpoint) admitLocked() bool {
	if e.inflight >= e.slotsLocked() || time.Now().Before(e.notBefore) || e.breaker != breakerClosed && !e.retired {
		return false
	}
	if !e.takeLocked() {
		return false
	}
	e.canary.admittedAt = time.Now()
	return true
}

// takeLocked counts one more running request. It returns false if that needs a slot of the shared pool and none is free.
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

func (e *endpoint) admitWaitersLocked() {
	for len(e.waiters) > 0 && e.admitLocked() {
		e.nextLocked()
	}
}

// nextLocked wakes the first queued request, which has just been admitted.
func (e *endpoint) nextLocked() {
	close(e.waiters[0].ready)
	e.waiters = e.waiters[1:]
	e.lastPushAt = time.Now()
}

// retire lets the queued requests of a stopped subscription proceed even if the circuit breaker is open.
func (e *endpoint) retire() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.retired = true
	e.admitWaitersLocked()
}

// release frees a request's concurrency slot and records its outcome. reason is empty for a success; pause is the Retry-After, or 0.
func (e *endpoint) release(v verdict, reason string, pause time.Duration) {
	now := time.Now()
	e.mu.Lock()
	full := e.inflight >= e.slotsLocked() || e.growth > 0
	e.growth = max(e.growth-1, 0)
	wake := e.returnSlotLocked()
	e.requests++
	if reason == "" {
		e.succeeded++
	} else {
		e.failed++
		e.recent.note(reason, now)
	}
	switch v {
	case served:
		e.servedLocked(full)
	case overloaded:
		e.overloadedLocked(now, pause)
	case ignoredOverload:
	}
	e.health.note(reason != "", now)
	e.admitWaitersLocked()
	e.notifyLocked()
	e.mu.Unlock()
	wake.offerPoolSlot()
}

// returnSlotLocked counts one running request less. If that frees a slot of the shared pool, it returns the endpoint that waits for one, on
// which the caller must call offerPoolSlot with no lock held.
func (e *endpoint) returnSlotLocked() *endpoint {
	e.inflight--
	if e.pooled <= max(e.inflight-requestsFree, 0) {
		return nil
	}
	e.pooled--
	return e.pool.give()
}

// offerPoolSlot gives a freed slot of the concurrency pool that all subscriptions share to one of e's queued requests, or passes it to the
// next waiting endpoint. e may be nil.
func (e *endpoint) offerPoolSlot() {
	for e != nil {
		e.mu.Lock()
		e.offered++
		e.admitWaitersLocked()
		var next *endpoint
		if e.offered > 0 {
			e.offered--
			next = e.pool.give()
		}
		e.notifyLocked()
		e.mu.Unlock()
		e = next
	}
}

func (e *endpoint) servedLocked(full bool) {
	e.failures = 0
	if e.breaker != breakerClosed {
		e.breaker, e.probeGap, e.health = breakerClosed, 0, health{}
		// Reset the concurrency limit to its initial value: growing it from 1 would take hours with slow handlers.
		e.limit = float64(min(startLimit, e.maxLimit))
		e.opened, e.open = context.WithCancel(context.Background())
		return
	}
	switch {
	// The concurrency limit was not the bottleneck, so do not raise it.
	case !full:
	case e.slowStartOver:
		e.limit += 1 / e.limit
	default:
		e.limit++
	}
	e.limit = min(e.limit, float64(e.maxLimit))
}

func (e *endpoint) overloadedLocked(now time.Time, pause time.Duration) {
	e.slowStartOver, e.growth = true, 0
	e.limit = max(e.limit/2, 1)
	e.failures++
	if pause > 0 {
		if at := now.Add(pause); at.After(e.notBefore) {
			e.notBefore = at
			// Messages that are already leased wait until the endpoint's Retry-After pause ends. Long polls are canceled now, and restart
			// then.
			time.AfterFunc(at.Sub(now), func() {
				e.mu.Lock()
				defer e.mu.Unlock()
				e.admitWaitersLocked()
				e.notifyLocked()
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
		// The request started before the circuit breaker opened, so it does not change the breaker.
		return
	}
	e.breaker = breakerOpen
	e.limit = 1
	e.probeGap = min(max(2*e.probeGap, probeMin), e.probeMax)
	e.probeAt = now.Add(e.probeGap)
}

type snapshot struct {
	state, breaker              string
	openSince, nextProbe        time.Time
	inflight, limit, stalled    int
	requests, succeeded, failed uint64
	lastPushAt                  time.Time
	recent                      recentErrors
	health                      health
}

func (e *endpoint) snapshot() snapshot {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := snapshot{
		state: "active", breaker: e.breaker.String(), inflight: e.inflight - e.stalled, limit: max(int(e.limit), 1), stalled: e.stalled,
		requests: e.requests, succeeded: e.succeeded, failed: e.failed, lastPushAt: e.lastPushAt,
		recent: slices.Clone(e.recent), health: e.health.asOf(time.Now()),
	}
	switch {
	case e.paused:
		s.state = "paused"
	case e.breaker != breakerClosed:
		s.state, s.openSince, s.nextProbe = "failing", e.openSince, later(e.probeAt, e.notBefore)
	case time.Now().Before(e.notBefore):
		s.state = "throttled"
	case s.health.failing():
		s.state = "failing"
	}
	return s
}

// String formats the endpoint's state for logs.
func (s snapshot) String() string {
	return fmt.Sprintf("%s, breaker %s, %d of %d in flight", s.state, s.breaker, s.inflight, s.limit)
}
