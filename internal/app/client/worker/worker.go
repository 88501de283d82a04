// Package worker is the consumer loop of the Go client and of `tercet receive --worker`. The package test/workers checks its contract.
package worker

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
)

const (
	// ShutdownTimeoutDefault is the usual Worker.ShutdownTimeout.
	ShutdownTimeoutDefault = 30 * time.Second
	// pollWait is the length of a long poll.
	pollWait = 20 * time.Second
	// pollInterval is the minimum time between two receives that return no messages.
	pollInterval = 250 * time.Millisecond
	// failurePause is how long a worker waits after a failed receive.
	failurePause = time.Second
)

// A Worker runs a handler for each message of a group. Its fields have no defaults, and leases and retry delays are in whole seconds.
type Worker struct {
	Client       *client.Client
	Topic, Group string
	// Latest makes a new group skip the stored messages.
	Latest      bool
	Concurrency int
	Lease       time.Duration
	// ShutdownTimeout is how long handlers may continue after the worker has stopped receiving.
	ShutdownTimeout time.Duration
	// Handle returns nil to acknowledge the message, or an error to release it. Its context ends with the lease, or after ShutdownTimeout.
	Handle func(context.Context, *client.Delivery) (retryDelay time.Duration, err error)
	Log    *slog.Logger
}

// Backoff is the usual retry delay: 1 second, doubling with each delivery up to 5 minutes.
func Backoff(deliveries int) time.Duration {
	return min(time.Second<<min(max(deliveries-1, 0), 10), 5*time.Minute)
}

// Run handles messages until ctx ends or the cluster rejects the worker, and then waits for the handlers.
func (w *Worker) Run(ctx context.Context) error {
	handlers, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var running sync.WaitGroup
	busy := make(slots, w.Concurrency)
	err := w.receive(ctx, busy, func(m *client.Delivery) {
		running.Go(func() {
			defer busy.release(1)
			w.process(handlers, m)
		})
	})
	timeout := time.AfterFunc(w.ShutdownTimeout, abort)
	defer timeout.Stop()
	running.Wait()
	return err
}

// receive passes each message to start, which takes over one of the slots.
func (w *Worker) receive(ctx context.Context, busy slots, start func(*client.Delivery)) error {
	for connected := false; ; {
		free := busy.reserve(ctx)
		if free == 0 {
			return nil
		}
		next := time.Now().Add(pollInterval)
		leave := w.Client.Leaver()
		var messages []*client.Delivery
		options := client.ReceiveOptions{Max: free, Visibility: w.Lease, Wait: pollWait, Latest: w.Latest}
		response, err := w.Client.Receive(ctx, w.Topic, w.Group, options)
		if err == nil {
			connected = true
			messages, err = response.All()
		}
		for _, m := range messages {
			start(m)
		}
		busy.release(free - len(messages))
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil && len(messages) > 0:
			continue
		case err == nil || hasCode(err, errs.ConcurrencyLimit, errs.UnsettledLimit, errs.Paused):
		case rejected(err) || !connected && misconfigured(err):
			return err
		default:
			w.Log.Warn("tercet: receive failed; retrying", "error", err)
			leave()
			next = time.Now().Add(failurePause)
		}
		syncutil.Sleep(ctx, time.Until(next))
	}
}

// rejected reports whether the token or a name was refused.
func rejected(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && (e.Status == http.StatusUnauthorized || e.Status == http.StatusForbidden || hasCode(e, errs.InvalidName))
}

// misconfigured reports whether the worker's own settings are the likely cause. Once they have worked, the same error is
// an outage, such as an expired certificate.
func misconfigured(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Misconfigured() ||
		hasCode(err, errs.InvalidHeader, errs.BadRequest, errs.MisdirectedHost, errs.NotFound, errs.MethodNotAllowed, errs.WrongType)
}

func hasCode(err error, codes ...errs.Code) bool {
	return slices.ContainsFunc(codes, func(c errs.Code) bool { return errors.Is(err, errs.Of(c)) })
}

// slots is a semaphore that counts the messages being requested or processed. Nothing is prefetched, so no lease runs out in a buffer.
type slots chan struct{}

// reserve waits until a slot is free, then takes as many as one receive can fill. It returns their number, or 0 when ctx ends.
func (s slots) reserve(ctx context.Context) int {
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return 0
	}
	// Only one goroutine reserves, so taking the free capacity does not block.
	more := min(cap(s)-len(s), limits.ReceiveBatchMax-1)
	for range more {
		s <- struct{}{}
	}
	return 1 + more
}

func (s slots) release(n int) {
	for range n {
		<-s
	}
}
