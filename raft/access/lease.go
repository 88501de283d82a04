// Package access holds the tokens and ACL users by which a node admits requests, and bounds their age.
//
// A node that is partitioned, paused or behind with the log does not see a revocation. It serves what
// it can alone under the last rules that it knew, but payloads only for some seconds.
// A request reaches the leader only after a linearizable read of the rules that began at most MaxAge before the request arrived.
package access

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// MaxAge is how long after a revocation a node may still admit a request by the earlier rules.
const MaxAge = time.Second

// payloadAge is how long after its lease has ended a node still serves payloads by itself to a stored credential. It outlasts an election.
const payloadAge = 4 * time.Second

// loadTimeout is how long a load may take before it is started again.
const loadTimeout = 5 * time.Second

// A Lease says up to when a node's rules are valid. Requests renew it, so an idle node does no work.
// A nil Lease is valid for ever.
type Lease struct {
	load  func(context.Context) error
	epoch time.Time
	// until is the end of the lease, as the time since epoch.
	until atomic.Int64

	mu      sync.Mutex
	running *renewal
}

type renewal struct {
	done chan struct{}
	err  error
}

// NewLease returns an expired lease. load must put in force every change that was committed before
// its call, and return before its context ends once the node has stopped.
func NewLease(load func(context.Context) error) *Lease {
	return &Lease{load: load, epoch: time.Now().Add(-payloadAge)}
}

// Covers reports whether the rules that are in force from now on may judge a request that arrived
// at the given time.
func (l *Lease) Covers(arrived time.Time) bool {
	return l == nil || int64(arrived.Sub(l.epoch)) < l.until.Load()
}

// CoversPayloads is Covers for a request that reads payloads from the node's own replica.
func (l *Lease) CoversPayloads(arrived time.Time) bool { return l.Covers(arrived.Add(-payloadAge)) }

// Use is Covers, and renews a lease that is half over, so that a busy node's requests do not wait.
func (l *Lease) Use(arrived time.Time) bool {
	if l.Covers(arrived.Add(MaxAge / 2)) {
		return true
	}
	l.renew()
	return l.Covers(arrived)
}

// Await waits until the lease covers a request. Any error means that the request had no effect.
func (l *Lease) Await(ctx context.Context, arrived time.Time) error {
	for !l.Covers(arrived) {
		r := l.renew()
		select {
		case <-r.done:
			if r.err != nil {
				return refusal(r.err)
			}
		case <-ctx.Done():
			e := errs.Of(errs.NoLeader)
			e.RetryAfter = time.Second
			return e
		}
	}
	return nil
}

// refusal returns a failed load's error as that of a request which had no effect.
func refusal(cause error) *errs.Error {
	e := errs.From(cause)
	if e.Outcome() == errs.Unknown {
		return errs.New(errs.Overloaded, "this node cannot read the tokens or users").With(cause)
	}
	return new(*e) // callers may add to an error
}

// renew returns the renewal that is running, and starts one if there is none.
func (l *Lease) renew() *renewal {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running == nil {
		r := &renewal{done: make(chan struct{})}
		l.running = r
		go func() {
			r.err = l.extend()
			l.mu.Lock()
			l.running = nil
			l.mu.Unlock()
			close(r.done)
		}()
	}
	return l.running
}

// extend loads the rules, however long the node has no leader.
func (l *Lease) extend() error {
	for repeated := false; ; {
		began := time.Since(l.epoch)
		ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
		err := l.load(ctx)
		timedOut := ctx.Err() != nil
		cancel()
		switch {
		case err == nil:
			l.until.Store(int64(began + MaxAge))
			// A slow load does not cover all requests that arrived during it, and not all of them wait.
			if repeated || l.Covers(time.Now()) {
				return nil
			}
			repeated = true
		case !timedOut:
			return err
		}
	}
}
