// Package drain measures how fast an application consumes a stored backlog by push, and by polling. Both consumers use net/http and
// acknowledge each message with a request of its own, as an SDK does.
package drain

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// A Turn is one drain of a backlog.
type Turn struct {
	// Server is a node's URL. Group must be new, so that it starts at the first of the topic's Backlog messages.
	Server, Topic, Group string
	Backlog              int64
	// AtOnce is the subscription's maxConcurrency if Push is set, and otherwise the number of pollers, which receive one message each.
	AtOnce int
	Push   bool
	// Warmup ends early with the first fifth of the backlog, and Duration with all of it. A Duration of zero is no limit.
	Warmup, Duration time.Duration
	// Begin and End, if set, are called around the measured period.
	Begin, End func()
}

// Run returns the number of messages that were acknowledged in the measured period, and its length. Any failed request ends it.
func (t Turn) Run(ctx context.Context) (messages int64, elapsed time.Duration, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var count atomic.Int64
	warm, drained := make(chan struct{}), make(chan struct{})
	c := newConsumer(t, func(err error) {
		if err != nil {
			fail(err)
			return
		}
		n := count.Add(1)
		if n == max(t.Backlog/5, 1) {
			close(warm)
		}
		if n == t.Backlog {
			close(drained)
		}
	})
	defer func() { err = errors.Join(err, c.close()) }()
	if t.Push {
		if err := c.subscribe(ctx); err != nil {
			return 0, 0, err
		}
	} else {
		c.poll(ctx)
	}

	await := func(reached <-chan struct{}, limit time.Duration, then func()) (int64, time.Time) {
		select {
		case <-reached:
		case <-time.After(limit):
		case <-ctx.Done():
		}
		n, at := count.Load(), time.Now()
		if then != nil {
			then()
		}
		return n, at
	}
	before, began := await(warm, t.Warmup, t.Begin)
	after, ended := await(drained, cmp.Or(t.Duration, 24*time.Hour), t.End)
	err = context.Cause(ctx)
	fail(nil)
	return after - before, ended.Sub(began), err
}
