package push

import (
	"context"
	"errors"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// cancelCheckInterval is how often a running push looks for the cancellation of its message. It reads this node's own state, so
// a push that ends sooner costs nothing, and a longer one no request.
const cancelCheckInterval = time.Second

var errCancelled = errors.New("the message was cancelled")

// closeIfCancelled ends a request's context with errCancelled once its message is cancelled. It returns when that context ends.
func (p *push) closeIfCancelled(ctx context.Context, lease proto.Query, end context.CancelCauseFunc) {
	for {
		if a, err := p.d.backend.StaleQuery(lease); err == nil && leaseCancelled(&a) {
			end(errCancelled)
		}
		if waitUntil(ctx, nil, time.Now().Add(cancelCheckInterval)) != nil {
			return
		}
	}
}

// leaseCancelled reports whether the answer to a proto.QueryGrant has the lease of a cancelled message.
func leaseCancelled(a *proto.Answer) bool {
	return a.Timeline != nil && a.Timeline.Groups[0].State == proto.StateCancelled
}

// abandon ends the lease of a cancelled message that no handler has seen, so that its key does not wait for the lease's end.
func (p *push) abandon() { p.settle(proto.Settle{Op: proto.TakeBack}) }
