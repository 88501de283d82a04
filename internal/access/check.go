package access

import (
	"context"
	"sync/atomic"
	"time"
)

type checkKey struct{}

type deferredCheck struct {
	run       func(context.Context) error
	revocable bool
	passed    atomic.Bool
}

// Defer attaches a check to a request that the lease does not cover. The request can still read the
// node's status. revocable says that its credential is a replicated one. check must be safe for
// concurrent use.
func Defer(ctx context.Context, revocable bool, check func(context.Context) error) context.Context {
	return context.WithValue(ctx, checkKey{}, &deferredCheck{run: check, revocable: revocable})
}

// CheckRevocable is Check for an action or a read of contents that needs no quorum. It passes a
// request whose credential no other node can have revoked.
func CheckRevocable(ctx context.Context) error {
	if c, _ := ctx.Value(checkKey{}).(*deferredCheck); c == nil || !c.revocable {
		return nil
	}
	return Check(ctx)
}

// redactWait allows for an election, and is below the timeouts of doctor and the console.
const redactWait = 1500 * time.Millisecond

// Withheld replaces a text that Redact hides.
const Withheld = "(withheld: this node cannot confirm the token)"

// Redact hides those texts of a health report that can name topics or messages, unless CheckRevocable
// passes.
func Redact(ctx context.Context, texts ...*string) {
	ctx, cancel := context.WithTimeout(ctx, redactWait)
	defer cancel()
	for _, text := range texts {
		if *text != "" && CheckRevocable(ctx) != nil {
			*text = Withheld
		}
	}
}

// Check runs the request's deferred check, if it has one. It must precede every proposal,
// linearizable read and request to another cell. Once it has passed it always does, so that a
// request of several steps is not refused halfway.
func Check(ctx context.Context) error {
	c, _ := ctx.Value(checkKey{}).(*deferredCheck)
	if c == nil || c.passed.Load() {
		return nil
	}
	if err := c.run(ctx); err != nil && !c.passed.Load() {
		return err
	}
	c.passed.Store(true)
	return nil
}
