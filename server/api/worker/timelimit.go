package worker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tercet.dev/tercet/server/api"
)

// CancelTimeoutDefault is the usual Worker.CancelTimeout.
const CancelTimeoutDefault = 5 * time.Second

var errStuck = errors.New("tercet: all handlers are stuck: they have exceeded their time limit, and ignore their context")

func (r *run) freeSlot(began time.Time) {
	r.quick.add(began)
	r.busy.release(1)
}

// handle runs the handler within its time limit, and frees its slot when it returns. It does not wait for one that is stuck.
func (r *run) handle(ctx context.Context, m *api.Delivery) error {
	began := time.Now()
	if r.Timeout == 0 {
		defer r.freeSlot(began)
		return r.Handle(ctx, m)
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	result, abandoned := make(chan error), make(chan struct{})
	go func() {
		defer r.freeSlot(began)
		select {
		case result <- r.Handle(ctx, m):
		case <-abandoned:
			r.stuck.Add(-1)
		}
	}()
	select {
	case err := <-result:
		// A handler that returns nil after its deadline may have left its work unfinished.
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return err
		}
	case <-time.After(max(r.Timeout, r.Timeout+r.CancelTimeout)): // the sum may overflow
		if int(r.stuck.Add(1)) == r.Concurrency {
			r.stop(errStuck)
		}
		close(abandoned)
	}
	return fmt.Errorf("the handler exceeded its time limit of %s: %w", r.Timeout, context.DeadlineExceeded)
}
