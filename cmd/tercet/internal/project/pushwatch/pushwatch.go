// Package pushwatch prints the failed pushes of a development cluster, each with its likely fix.
package pushwatch

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	pollInterval = time.Second
	// In each period, a subscription prints at most causesMax distinct errors, and then one line that counts its other failures.
	period    = 30 * time.Second
	causesMax = 5
)

// Run reports failures until ctx ends. It is silent while the subscriptions cannot be read.
func Run(ctx context.Context, cl *api.Client, note func(format string, args ...any)) {
	w := watcher{note: note}
	for syncutil.Sleep(ctx, pollInterval) {
		if subscriptions, err := cl.Subscriptions(ctx); err == nil {
			w.observe(subscriptions, time.Now())
		}
	}
}

type watcher struct {
	note func(format string, args ...any)
	// endpoints is by subscription ID.
	endpoints map[string]*endpoint
}

type endpoint struct {
	// seen and failed are the errors and the count of the previous poll.
	seen   wire.PushErrors
	failed uint64
	// The period began at since. It has printed these causes and fixes, and left out omitted failures.
	since         time.Time
	causes, fixes []string
	omitted       uint64
}

func (w *watcher) observe(subscriptions []wire.Subscription, now time.Time) {
	current := map[string]*endpoint{}
	for _, s := range subscriptions {
		e := w.endpoints[s.ID]
		if e == nil {
			e = new(endpoint)
		}
		current[s.ID] = e
		if s.State != nil {
			w.report(s.URL, e, s.State, now)
		}
	}
	w.endpoints = current
}

func (w *watcher) report(url string, e *endpoint, state *wire.SubscriptionState, now time.Time) {
	if now.Sub(e.since) >= period || len(e.causes) == 0 {
		if e.omitted > 0 {
			w.note("push to %s: %d more failed", url, e.omitted)
		}
		e.since, e.causes, e.fixes, e.omitted = now, nil, nil, 0
	}
	fresh := state.Failed
	if fresh >= e.failed { // otherwise a new leader has started from zero
		fresh -= e.failed
	}
	e.failed = state.Failed
	if state.RecentErrors == nil {
		return
	}
	for _, failure := range slices.Backward(*state.RecentErrors) {
		if slices.Contains(e.seen, failure) || slices.Contains(e.causes, failure.Error) || len(e.causes) == causesMax {
			continue
		}
		advice := ""
		if fix := likelyFix(failure.Error); !slices.Contains(e.fixes, fix) {
			advice, e.fixes = "\n  "+fix, append(e.fixes, fix)
		}
		w.note("push to %s failed: %s%s", url, failure.Error, advice)
		e.causes, fresh = append(e.causes, failure.Error), max(fresh, 1)-1
	}
	e.seen, e.omitted = *state.RecentErrors, e.omitted+fresh
}
