package worker

import (
	"context"
	"errors"
	"strings"
	"time"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
)

// ErrLeaseLost is the cause of a handler's context when the message's lease could not be renewed.
var ErrLeaseLost = errors.New("tercet: lease lost")

// process runs the handler while renewing the lease, then acknowledges or releases the message.
func (w *Worker) process(handlers context.Context, m *client.Delivery) {
	detached := context.WithoutCancel(handlers)
	ctx, cancel := context.WithCancelCause(handlers)
	defer cancel(nil)
	renewing, stopRenewing := context.WithCancel(detached)
	lost := make(chan error, 1)
	go func() {
		err := w.renew(renewing, m)
		if err != nil {
			cancel(ErrLeaseLost)
		}
		lost <- err
	}()
	delay, failure := w.Handle(ctx, m)
	stopRenewing()
	leaseErr := <-lost

	var err error
	switch {
	case failure == nil:
		err = w.Client.Complete(detached, w.Topic, w.Group, m.Receipt)
	case leaseErr != nil:
		err = leaseErr
	default:
		w.Log.Warn("tercet: handler failed", "id", m.ID, "attempt", m.Count, "error", failure)
		if handlers.Err() != nil {
			delay = 0 // the shutdown cancelled the handler, and another consumer can take over at once
		}
		reason := failure.Error()
		reason = strings.ToValidUTF8(reason[:min(len(reason), limits.ReasonBytesMax)], "")
		err = withinExpiry(m, delay, func(delay time.Duration) error {
			return w.Client.Release(detached, w.Topic, w.Group, m.Receipt, delay, reason)
		})
	}
	if err != nil {
		w.Log.Warn("tercet: the message was neither acknowledged nor released and may be delivered again", "id", m.ID, "error", err)
	}
}

// renew extends a lease after each third of it until ctx ends. It returns an error when the lease is lost.
func (w *Worker) renew(ctx context.Context, m *client.Delivery) error {
	expires := time.Now().Add(w.Lease)
	for syncutil.Sleep(ctx, min(w.Lease/3, time.Until(expires))) {
		began := time.Now()
		attempt, cancel := context.WithDeadline(ctx, expires)
		err := withinExpiry(m, w.Lease, func(lease time.Duration) error {
			if lease == 0 {
				return nil // an extension by zero seconds would release the message, which is about to expire anyway
			}
			return w.Client.Extend(attempt, w.Topic, w.Group, m.Receipt, lease)
		})
		cancel()
		switch {
		case ctx.Err() != nil:
		case err == nil:
			expires = began.Add(w.Lease)
		case leaseRefused(err) || !time.Now().Before(expires):
			return err
		}
	}
	return nil
}

// withinExpiry calls change with the lease duration or retry delay d. If the node refuses because the message expires before d ends, it
// calls change again with the time until the message expires.
func withinExpiry(m *client.Delivery, d time.Duration, change func(time.Duration) error) error {
	err := change(d)
	if errors.Is(err, errs.Of(errs.ExtendPastExpiry)) {
		return change(max(time.Until(m.ExpiresAt)-time.Second, 0).Truncate(time.Second))
	}
	return err
}

// leaseRefused reports whether a node has said that a lease cannot be renewed. A proxy's 404 has no code, and does not say that.
func leaseRefused(err error) bool {
	return rejected(err) || hasCode(err, errs.LeaseExpired, errs.NotHolder, errs.NotInFlight, errs.InvalidReceipt,
		errs.MessageNotFound, errs.GroupNotFound, errs.TopicNotFound)
}
