package access

import (
	"context"
	"sync/atomic"

	"tercet.dev/tercet/internal/errs"
)

type checkKey struct{}

type deferredCheck struct {
	run    func(context.Context) error
	passed atomic.Bool
}

// Defer attaches a check to a request that the lease does not cover. The node can still serve it alone.
// check must be safe for concurrent use.
func Defer(ctx context.Context, check func(context.Context) error) context.Context {
	return context.WithValue(ctx, checkKey{}, &deferredCheck{run: check})
}

type aloneKey struct{}

// WithAlone marks a request that the rules of the node's previous run may admit. Check then fails with
// refusal.
func WithAlone(ctx context.Context, refusal error) context.Context {
	e := errs.From(refusal)
	return Defer(context.WithValue(ctx, aloneKey{}, true), func(context.Context) error { return new(*e) })
}

// Alone reports whether WithAlone has marked the request.
func Alone(ctx context.Context) bool { return ctx.Value(aloneKey{}) != nil }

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
