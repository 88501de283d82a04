// Package syncutil has the cancellable sleep and the non-blocking wake-up that the standard library lacks.
package syncutil

import (
	"context"
	"time"
)

// Sleep waits for d or the end of ctx. It returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Signal wakes the goroutine that receives from c, which has capacity 1. It never blocks: a full channel means that a signal is pending.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
