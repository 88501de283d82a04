package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/bench"
)

// publisher returns who publishes the backlog that a contender drains. It has the same protocol, because an HTTP consumer
// gets a stream entry's binary fields in base64.
func (c contender) publisher() contender {
	if c.Way == wayHTTP || c.Way == wayPush {
		return contender{c.System, wayHTTP}
	}
	return contender{c.System, wayRESP}
}

// fill publishes a line's backlog, unless that publisher has done so already.
func (r *runner) fill(ctx context.Context, l line, by contender) error {
	if _, ok := r.backlogs[by]; ok {
		return nil
	}
	w := bench.Workload{Topic: r.newName(), Publishers: 16, Batch: 100, Size: l.W.Size, Messages: l.Backlog, Retention: l.W.Retention, Seed: l.W.Seed}
	return r.guarded(ctx, by.System, w, func(ctx context.Context, c cluster) error {
		filled, err := c.run(ctx, w, by.Way, bench.Hooks{Progress: r.view.progress})
		if err != nil {
			return fmt.Errorf("publishing the backlog: %w", err)
		}
		w.Messages = filled.Messages // requests in flight add a few
		r.backlogs[by] = w
		r.view.note("  %s stored %s messages in %.1f s", by, countText(w.Messages), filled.Elapsed.Seconds())
		return nil
	})
}

// dropBacklogs deletes the backlog of each system.
func (r *runner) dropBacklogs(ctx context.Context) {
	for by, w := range r.backlogs {
		err := r.guarded(ctx, by.System, bench.Workload{Duration: time.Minute}, func(ctx context.Context, c cluster) error { return c.clean(ctx, w) })
		if err != nil {
			r.view.note("  deleting the backlog of %s: %v", by, err)
		}
	}
	clear(r.backlogs)
}

// runDrain runs the consumers of w on a backlog of the given length. It ends a timed run early when they have received it all, so that
// idle time does not count.
func runDrain(ctx context.Context, c cluster, w bench.Workload, backlog int64, way string, hooks bench.Hooks) (*bench.Result, error) {
	if w.Messages > 0 {
		return c.run(ctx, w, way, hooks)
	}
	draining, stop := context.WithCancel(ctx)
	defer stop()
	var received atomic.Int64
	hooks.Received = func(int, []byte) {
		if received.Add(1) == backlog {
			stop()
		}
	}
	res, err := c.run(draining, w, way, hooks)
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		err = nil
	}
	return res, err
}
