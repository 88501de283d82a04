package push

import (
	"context"
	"maps"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

// A run of poison messages looks like an outage: every request fails or hangs. Probes use the oldest message, so they would keep confirming
// the outage. A canary is the newest undelivered message, pushed out of order while the subscription is stuck. If the endpoint handles it,
// the breaker closes. If it fails, the breaker and the concurrency limit are unchanged.
const (
	// canaryGap is the minimum time between canaries (test pushes) of newly arrived messages. A subscription also counts as stuck once it
	// has been at its concurrency limit for this long without starting a request.
	canaryGap = 4 * time.Second
	// canaryBackoff is the first pause before an older message is tried as a canary (test push). It doubles up to retryAfterSeconds.
	canaryBackoff = 2 * time.Second
	// canaryBurst is how many older messages are tried as canaries without back-off after the circuit breaker opens, because the newest few
	// may be poison messages too.
	canaryBurst = 16
	// canaryPoll is how often a stuck subscription looks for a message to test-push. It is below probeMin, so that when only one message
	// may be in flight, the first test push comes before the circuit breaker's first probe.
	canaryPoll = probeMin / 2
)

// candidate is a message that could be the next canary: an out-of-order push that tests whether a stuck endpoint works.
type candidate struct {
	worker      *topicWorker
	id          proto.MessageID
	offset      uint64
	publishedAt int64
	// waiter is set if the message is already leased and queued behind the endpoint's concurrency limit.
	waiter *ticket
}

func candidateOf(l *topicWorker, d *proto.Delivery, waiter *ticket) *candidate {
	return &candidate{worker: l, id: d.ID, offset: d.Receipt.Offset, publishedAt: d.PublishedAt, waiter: waiter}
}

// before reports whether c is a better choice than other for the next test push (canary). The topic that has gone longest without one wins;
// on a tie, the newer message does.
func (c *candidate) before(other *candidate) bool {
	if other == nil {
		return true
	}
	if order := c.worker.canaryAt.Compare(other.worker.canaryAt); order != 0 {
		return order < 0
	}
	return c.publishedAt > other.publishedAt
}

// canaries picks and paces one subscription's canaries: out-of-order pushes that test whether a stuck endpoint works.
type canaries struct {
	d      *Dispatcher
	runner *runner
	// arrivalAt is the earliest time for the next test push (canary) of a newly arrived message. backlogAt is the same for an older
	// message.
	arrivalAt, backlogAt time.Time
	backoff              time.Duration
	// opened is when the circuit breaker last opened. burst is how many more test pushes may then be sent without back-off.
	opened time.Time
	burst  int
}

// run sends test pushes (canaries) whenever the subscription is stuck, until the subscription stops.
func (c *canaries) run() {
	for ep := c.runner.ep; ; {
		c.d.resolveLimit(c.runner) // a worker that waits for a slot would not see its group's limit rise
		stuck, healthy, next := ep.stuck(c.d.stuckAfter)
		if stuck {
			c.step(healthy)
		}
		if waitUntil(c.runner.ctx, ep.canary.wake, next) != nil {
			return
		}
	}
}

// step sends one test push (canary) if one is due. healthy means that the previous test push succeeded, so no back-off is needed.
func (c *canaries) step(healthy bool) {
	now := time.Now()
	if healthy {
		c.arrivalAt, c.backlogAt, c.backoff = now, now, canaryBackoff/2
	}
	if opened := c.runner.ep.snapshot().openSince; opened.IsZero() {
		c.burst = 0
	} else if !opened.Equal(c.opened) {
		c.opened, c.burst, c.backlogAt = opened, canaryBurst, now
	}
	if now.Before(c.arrivalAt) && now.Before(c.backlogAt) {
		return
	}
	c.runner.claiming.Lock()
	defer c.runner.claiming.Unlock()
	all := c.candidates()
	var arrival, backlog *candidate
	for _, m := range all {
		if isNew := m.offset >= m.worker.canarySeen; isNew && m.before(arrival) {
			arrival = m
		} else if !isNew && m.before(backlog) {
			backlog = m
		}
	}
	switch {
	case arrival != nil && !now.Before(c.arrivalAt):
		if !c.send(arrival) {
			return
		}
		for _, m := range all {
			m.worker.canarySeen = max(m.worker.canarySeen, m.offset+1)
		}
		c.arrivalAt, c.backoff = now.Add(canaryGap), canaryBackoff
	case backlog != nil && !now.Before(c.backlogAt):
		if !c.send(backlog) {
			return
		}
		c.backoff = max(min(2*c.backoff, c.runner.ep.probeMax), canaryBackoff)
	default:
		return
	}
	c.backlogAt = now.Add(c.backoff)
	if c.burst > 0 {
		c.burst--
		c.backlogAt, c.backoff = now.Add(canaryPoll), canaryBackoff/2
	}
}

// candidates returns the newest undelivered message of each topic that has one.
func (c *canaries) candidates() map[*topicWorker]*candidate {
	newest := c.runner.ep.waitingCandidates()
	for _, l := range c.d.workersOf(c.runner) {
		if !l.configured.Load() || l.room() <= 0 {
			continue
		}
		a, err := query.With(c.d.backend.StaleQuery, query.NewestUndelivered(l.limitQuery()))
		if err != nil || a.Newest == nil {
			continue
		}
		if m := candidateOf(l, a.Newest, nil); newest[l] == nil || m.offset > newest[l].offset {
			newest[l] = m
		}
	}
	return newest
}

// send starts the out-of-order test push (canary) of m. It reports false if no more requests are allowed or the message is no longer
// available.
func (c *canaries) send(m *candidate) bool {
	l, sub := m.worker, c.runner.sub
	// Record the attempt even if it fails, so that a topic at its maxConcurrency does not keep other topics from getting a test push.
	l.canaryAt = time.Now()
	t := c.runner.ep.admitCanary(m.waiter)
	if t == nil || m.waiter != nil {
		return t != nil
	}
	r := proto.ReceiveID{Topic: l.topic, Group: sub.Group, ID: m.id, Visibility: time.Duration(sub.Lease) * time.Second,
		MaxConcurrency: l.settings.Load().asked.MaxConcurrency, Deployment: sub.Deployment, By: sub.ID}
	ctx, cancel := context.WithTimeout(c.d.life, commandTimeout)
	defer cancel()
	reply, err := c.d.backend.Propose(ctx, raft.Proposal{Command: r.AppendTo(nil), Bare: true})
	if err != nil || reply.Code != errs.OK || len(reply.Deliveries) == 0 {
		t.cancel()
		return false
	}
	c.runner.ep.canarySent()
	l.start(reply.Deliveries[0], reply.Bare, t, time.Now())
	return true
}

// resolveLimit updates the concurrency limit of a subscription to one topic.
func (d *Dispatcher) resolveLimit(f *runner) {
	d.mu.Lock()
	l := f.workers[f.sub.Topic]
	d.mu.Unlock()
	if l != nil {
		l.resolve()
	}
}

func (d *Dispatcher) workersOf(f *runner) []*topicWorker {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(f.workers))
}

func (l *topicWorker) limitQuery() query.GroupLimit {
	return query.GroupLimit{Topic: l.topic, Group: l.runner.sub.Group, Deployment: l.runner.sub.Deployment}
}

// canaryState is an endpoint's state for test pushes (canaries), guarded by the endpoint's mutex.
type canaryState struct {
	// inflight counts the test pushes (canaries) that have neither ended nor stalled. They run beyond the concurrency limit.
	inflight int
	// admittedAt is when the endpoint's concurrency limit last admitted an ordinary request, as opposed to a test push (canary).
	admittedAt time.Time
	// healthy is set if the endpoint handled the latest test push (canary), and has handled no other request since.
	healthy bool
	// unreachable is set if the last request failed to connect. A poison message cannot cause that, so no test pushes (canaries) of other
	// messages are sent.
	unreachable bool
	// asleep is set while the goroutine that sends test pushes has no timer running, and so must be woken through the channel wake.
	asleep bool
	wake   chan struct{}
}

// closedToNewLocked reports whether only a test push (canary) could get through to the endpoint: the circuit breaker is open or the
// concurrency limit is reached, yet the endpoint is reachable and not paused.
func (e *endpoint) closedToNewLocked() bool {
	return (e.breaker != breakerClosed || e.freeSlotsLocked() <= 0) && !e.canary.unreachable && !e.paused
}

// wakeCanariesLocked wakes the goroutine that sends test pushes. Call it after every change that can make the subscription stuck.
func (e *endpoint) wakeCanariesLocked() {
	if c := &e.canary; (c.asleep || c.healthy) && e.closedToNewLocked() {
		c.asleep = false
		syncutil.Signal(c.wake)
	}
}

// stuck reports whether the subscription is stuck, so that a test push (canary) may be sent now. healthy is set if the last one succeeded.
// next is when to check again, or zero to wait for a wake-up.
func (e *endpoint) stuck(after time.Duration) (stuck, healthy bool, next time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.canary.asleep = !e.closedToNewLocked()
	if e.canary.asleep {
		return false, false, time.Time{}
	}
	now := time.Now()
	from := e.canary.admittedAt.Add(after)
	if e.breaker != breakerClosed {
		from = e.openSince.Add(canaryPoll)
	}
	next = now.Add(canaryPoll)
	if from.After(now) && from.Before(next) {
		next = from
	}
	return !now.Before(e.notBefore) && (e.canary.healthy || !now.Before(from)), e.canary.healthy, next
}

// offer marks a queued request as eligible to bypass the concurrency limit as a test push (canary). It is for a message on its first
// delivery.
func (t *ticket) offer(l *topicWorker, d *proto.Delivery) {
	if t.ready == nil || d.Count != 1 {
		return
	}
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	t.candidate = candidateOf(l, d, t)
}

// waitingCandidates returns, for each topic's worker, the newest queued message that is eligible as a test push (canary).
func (e *endpoint) waitingCandidates() map[*topicWorker]*candidate {
	e.mu.Lock()
	defer e.mu.Unlock()
	newest := make(map[*topicWorker]*candidate)
	for _, t := range e.waiters {
		if m := t.candidate; m != nil && (newest[m.worker] == nil || m.offset > newest[m.worker].offset) {
			newest[m.worker] = m
		}
	}
	return newest
}

// admitCanary admits a test push (canary) beyond the adaptive concurrency limit. t is its queued request, or nil to create one. It returns
// nil if maxConcurrency or the node's limits allow no more requests.
func (e *endpoint) admitCanary(t *ticket) *ticket {
	e.mu.Lock()
	defer e.mu.Unlock()
	at := slices.Index(e.waiters, t)
	if t != nil && at < 0 || e.inflight-e.stalled >= e.maxLimit || e.inflight >= requestsMax || !e.takeLocked() {
		return nil
	}
	e.canary.inflight++
	if t == nil {
		return &ticket{e: e, canary: true}
	}
	e.waiters = slices.Delete(e.waiters, at, at+1)
	t.canary = true
	e.canarySentLocked()
	close(t.ready)
	return t
}

func (e *endpoint) canarySent() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.canarySentLocked()
}

func (e *endpoint) canarySentLocked() { e.canary.healthy, e.lastPushAt = false, time.Now() }

// dropCanaryLocked removes the extra concurrency granted to a test push (canary) that has ended or stalled.
func (t *ticket) dropCanaryLocked() {
	if t.canary && !t.over && !t.stalled {
		t.e.canary.inflight--
	}
}

// observe updates the endpoint's state for test pushes (canaries) from the outcome of a finished request.
func (t *ticket) observe(a *outcome) {
	e := t.e
	e.mu.Lock()
	defer e.mu.Unlock()
	e.canary.unreachable = a.unreachable
	if a.verdict == served {
		e.canary.healthy = t.canary
	}
	e.wakeCanariesLocked()
}
