package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	api "tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/wire"
)

// Delivery is a message delivered to a consumer.
type Delivery struct {
	ID          string
	Body        []byte
	ContentType string
	Header      http.Header
	// Key is the message's [Message.Key].
	Key string
	// Attempt counts the deliveries of this message to the group. It is 1 the first time.
	Attempt     int
	PublishedAt time.Time
}

// Handler processes one message. Returning nil acknowledges it. An error or a panic releases it for redelivery, and the error's
// text is recorded as the message's last error.
//
// ctx is cancelled when the lease is lost ([ErrLeaseLost]) or the shutdown timeout has passed.
type Handler func(ctx context.Context, d *Delivery) error

// ConsumeOptions configures [Client.Consume]. The zero value is ready to use.
type ConsumeOptions struct {
	// Concurrency is the number of handlers that run at once. The default is 1.
	Concurrency int
	// Lease is how long a message stays hidden from other consumers after this one crashes. It is renewed while the handler
	// runs, so it does not limit the handler. The default is 1 minute and the maximum 1 hour.
	Lease time.Duration
	// RetryDelay returns how long a message waits for redelivery after its handler failed with err. The default
	// starts at 1 second and doubles with each attempt, up to 5 minutes.
	RetryDelay func(d *Delivery, err error) time.Duration
	// MaxRetryDelay caps the result of RetryDelay. The default is 1 hour. A longer delay needs feature level 4, and is shortened if the
	// message would expire first.
	MaxRetryDelay time.Duration
	// ShutdownTimeout is how long running handlers may continue after the context of Consume ends, before their own contexts are
	// cancelled. The default is 30 seconds; a negative value cancels them at once.
	ShutdownTimeout time.Duration
	// Logger receives handler errors and the failures that Consume recovers from. The default is [slog.Default].
	Logger *slog.Logger
}

const (
	// pollWait is the length of a long poll.
	pollWait = 20 * time.Second
	// pollInterval is the minimum time between two receives that return no messages.
	pollInterval = 250 * time.Millisecond
	// failurePause is how long a consumer waits after a failed receive.
	failurePause = time.Second
)

// Consume delivers the messages of a topic to handler until ctx ends. Consumers with the same group share the messages; each
// group gets all of them. A new group starts at the oldest message.
//
// When ctx ends, Consume stops receiving, waits for the running handlers, acknowledges or releases their messages and returns
// nil. It outlasts outages of the cluster, and returns an error only if retrying cannot help, as with [ErrUnauthorized] or
// [ErrInvalid].
func (c *Client) Consume(ctx context.Context, topic, group string, handler Handler, opts ConsumeOptions) error {
	if handler == nil || opts.Concurrency < 0 || opts.Lease < 0 || opts.MaxRetryDelay < 0 {
		return invalid("Consume needs a handler, and Concurrency, Lease and MaxRetryDelay must not be negative")
	}
	opts.Lease = roundUp(cmp.Or(opts.Lease, limits.VisibilityDefault))
	if opts.RetryDelay == nil {
		opts.RetryDelay = backoff
	}
	k := &consumer{
		api: c.api, topic: topic, group: group, handler: handler, opts: opts,
		log:   cmp.Or(opts.Logger, slog.Default()).With("topic", topic, "group", group),
		slots: make(chan struct{}, cmp.Or(opts.Concurrency, 1)),
	}
	handlers, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	err := k.receive(ctx, handlers)
	timeout := time.AfterFunc(cmp.Or(opts.ShutdownTimeout, 30*time.Second), abort)
	defer timeout.Stop()
	k.running.Wait()
	return err
}

func backoff(d *Delivery, _ error) time.Duration {
	return min(time.Second<<min(max(d.Attempt-1, 0), 10), 5*time.Minute)
}

type consumer struct {
	api          *api.Client
	topic, group string
	handler      Handler
	opts         ConsumeOptions
	log          *slog.Logger
	// slots is a semaphore that counts the messages being requested or processed. Nothing is prefetched, so no lease runs out in a buffer.
	slots   chan struct{}
	running sync.WaitGroup
}

// receive receives messages until ctx ends, and starts a handler for each. The context handlers is the parent of each handler's context.
func (k *consumer) receive(ctx, handlers context.Context) error {
	for {
		free := k.reserve(ctx)
		if free == 0 {
			return nil
		}
		next := time.Now().Add(pollInterval)
		var messages []*api.Delivery
		response, err := k.api.Receive(ctx, k.topic, k.group, api.ReceiveOptions{Max: free, Visibility: k.opts.Lease, Wait: pollWait})
		if err == nil {
			messages, err = response.All()
		}
		for _, m := range messages {
			k.running.Go(func() {
				k.process(handlers, m)
				<-k.slots
			})
		}
		for range free - len(messages) {
			<-k.slots
		}
		switch err = convert(ctx, err); {
		case ctx.Err() != nil:
			return nil
		case err == nil && len(messages) > 0:
			continue
		case err == nil || hasCode(err, errs.ConcurrencyLimit, errs.UnsettledLimit, errs.Paused):
		case errors.Is(err, ErrUnavailable) || errors.Is(err, ErrOutcomeUnknown):
			k.log.Warn("tercet: receive failed; retrying", "error", err)
			next = time.Now().Add(failurePause)
		default:
			return err
		}
		syncutil.Sleep(ctx, time.Until(next))
	}
}

// reserve waits until a handler is free, then reserves as many as one receive can supply. It returns their number, or 0 when ctx ends.
func (k *consumer) reserve(ctx context.Context) int {
	select {
	case k.slots <- struct{}{}:
	case <-ctx.Done():
		return 0
	}
	// Only this goroutine acquires the semaphore, so acquiring its free capacity does not block.
	more := min(cap(k.slots)-len(k.slots), limits.ReceiveBatchMax-1)
	for range more {
		k.slots <- struct{}{}
	}
	return 1 + more
}

// process runs the handler while renewing the lease, then acknowledges or releases the message.
func (k *consumer) process(handlers context.Context, m *api.Delivery) {
	d := &Delivery{ID: m.ID, Body: m.Body, ContentType: m.ContentType, Header: m.Header, Key: m.Header.Get(wire.HeaderKey), Attempt: int(m.Count), PublishedAt: m.Timestamp}
	detached := context.WithoutCancel(handlers)
	ctx, cancel := context.WithCancelCause(handlers)
	defer cancel(nil)
	renewing, stopRenewing := context.WithCancel(detached)
	lost := make(chan error, 1)
	go func() {
		err := k.renew(renewing, m)
		if err != nil {
			cancel(ErrLeaseLost)
		}
		lost <- err
	}()
	failure := k.call(ctx, d)
	stopRenewing()
	leaseErr := <-lost

	var err error
	switch {
	case failure == nil:
		err = k.api.Complete(detached, k.topic, k.group, m.Receipt)
	case leaseErr != nil:
		err = leaseErr
	default:
		k.log.Warn("tercet: handler failed", "id", m.ID, "attempt", m.Count, "error", failure)
		var delay time.Duration // stays 0 if shutdown canceled the handler, so that another consumer can take over at once
		if handlers.Err() == nil {
			delay = roundUp(min(max(k.opts.RetryDelay(d, failure), 0), cmp.Or(k.opts.MaxRetryDelay, time.Hour), limits.RaisedRetentionMax))
		}
		reason := failure.Error()
		reason = strings.ToValidUTF8(reason[:min(len(reason), limits.ReasonBytesMax)], "")
		err = withinExpiry(m, delay, func(delay time.Duration) error {
			return k.api.Release(detached, k.topic, k.group, m.Receipt, delay, reason)
		})
	}
	if err != nil {
		k.log.Warn("tercet: the message was neither acknowledged nor released and may be delivered again", "id", m.ID, "error", err)
	}
}

// call runs the handler and turns a panic into an error, so that one bad message does not crash every consumer in turn.
func (k *consumer) call(ctx context.Context, d *Delivery) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()
	return k.handler(ctx, d)
}

// renew extends a lease after each third of it until ctx ends. It returns an error when the lease is lost.
func (k *consumer) renew(ctx context.Context, m *api.Delivery) error {
	expires := time.Now().Add(k.opts.Lease)
	for syncutil.Sleep(ctx, min(k.opts.Lease/3, time.Until(expires))) {
		began := time.Now()
		attempt, cancel := context.WithDeadline(ctx, expires)
		err := convert(attempt, withinExpiry(m, k.opts.Lease, func(lease time.Duration) error {
			if lease == 0 {
				return nil // an extension by zero seconds would release the message, which is about to expire anyway
			}
			return k.api.Extend(attempt, k.topic, k.group, m.Receipt, lease)
		}))
		cancel()
		transient := errors.Is(err, ErrUnavailable) || errors.Is(err, ErrOutcomeUnknown) || hasCode(err, errs.ExtendPastExpiry)
		switch {
		case ctx.Err() != nil:
		case err == nil:
			expires = began.Add(k.opts.Lease)
		case !transient || !time.Now().Before(expires):
			return err
		}
	}
	return nil
}

// withinExpiry calls change with the lease duration or retry delay d. If the node refuses because the message expires before d ends, it
// calls change again with the time until the message expires.
func withinExpiry(m *api.Delivery, d time.Duration, change func(time.Duration) error) error {
	err := change(d)
	if errors.Is(err, errs.Of(errs.ExtendPastExpiry)) {
		return change(max(time.Until(m.ExpiresAt)-time.Second, 0).Truncate(time.Second))
	}
	return err
}

func hasCode(err error, codes ...errs.Code) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && slices.ContainsFunc(codes, func(c errs.Code) bool { return c.String() == e.Code })
}
