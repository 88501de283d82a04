package push

import (
	"context"
	"errors"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// cancelCheckInterval is how often a running push looks for the cancellation of its message. It reads this node's own state, so
// a push that ends sooner costs nothing, and a longer one no request.
const cancelCheckInterval = time.Second

var errCancelled = errors.New("the message was cancelled")

// closeIfCancelled ends a request's context with errCancelled once its message is cancelled. It returns when that context ends.
func (p *push) closeIfCancelled(ctx context.Context, lease query.Lease, end context.CancelCauseFunc) {
	for {
		if l, err := query.With(p.d.backend.StaleQuery, lease); err == nil && l.State == proto.StateCancelled {
			end(errCancelled)
		}
		if waitUntil(ctx, nil, time.Now().Add(cancelCheckInterval)) != nil {
			return
		}
	}
}

// abandon ends the lease of a cancelled message that no handler has seen, so that its key does not wait for the lease's end.
func (p *push) abandon() { p.settle(proto.Settle{Op: proto.TakeBack}) }
