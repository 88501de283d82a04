package main

import (
	"context"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
)

// countdown is a cluster with one consumer, which receives the remaining messages one at a time.
type countdown struct {
	cluster
	bench.Driver
	left  int
	found func([]byte)
}

func (c *countdown) run(ctx context.Context, w bench.Workload, _ string, hooks bench.Hooks) (*bench.Result, error) {
	return bench.Run(ctx, w, c, hooks)
}

func (c *countdown) Consumer(_ int, found func([]byte)) (bench.Consumer, error) {
	c.found = found
	return c, nil
}

func (c *countdown) Receive(ctx context.Context) (int, error) {
	if c.left == 0 {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	c.left--
	c.found(nil)
	return 1, nil
}

func (c *countdown) Settle(context.Context) (int, error) { return 1, nil }
func (c *countdown) Close() error                        { return nil }

func TestDrainEndsWithBacklog(t *testing.T) {
	w := bench.Workload{Topic: "t", Batch: 1, Duration: time.Hour, Retention: time.Hour}
	consume(&w, 1, 1)
	c := &countdown{left: 50}
	if _, err := runDrain(t.Context(), c, w, 50, wayNative, bench.Hooks{}); err != nil || c.left != 0 {
		t.Errorf("%d messages are left: %v", c.left, err)
	}
}
