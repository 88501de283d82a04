package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/api/worker"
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
	// Attempt counts the deliveries of this message to the group, without those that were snoozed or that a worker
	// handed back. It is 1 the first time.
	Attempt     int
	PublishedAt time.Time
	// Priority is the message's [Message.Priority], or 3.
	Priority int
}

// DueAt returns the time at which a schedule's message was due, and the zero time for any other message.
func (d *Delivery) DueAt() time.Time {
	at, _ := time.Parse(time.RFC3339, d.Header.Get(wire.HeaderScheduleDue))
	return at
}

// Handler processes one message. Returning nil acknowledges it. An error or a panic releases it for redelivery, and the error's
// text is recorded as the message's last error. See [Final] for an error that no retry can fix, and [Snooze] for a wait that is no failure.
//
// ctx ends when the lease is lost ([ErrLeaseLost]), when the message is cancelled ([ErrCancelled]), at the time limit, or when the
// shutdown timeout has passed.
type Handler func(ctx context.Context, d *Delivery) error

// ErrFinal matches the errors that [Final] returns.
var ErrFinal = api.ErrFinal

// Final marks a handler's error as final: the message becomes a dead letter at once, with the text of err.
// In a group without dead letters, it is an ordinary failure. Final(nil) is nil.
func Final(err error) error { return api.Final(err) }

// ConsumeOptions configures [Client.Consume]. The zero value is ready to use.
type ConsumeOptions struct {
	// Concurrency is the number of handlers that run at once. The default is 1.
	Concurrency int
	// Lease is how long a message stays hidden from other consumers after this one crashes. It is renewed while the handler
	// runs, so it does not limit the handler. The default is 1 minute and the maximum 1 hour.
	Lease time.Duration
	// RetryDelay returns how long a message waits for redelivery after its handler failed with err. The default
	// starts at 1 second and doubles with each attempt, up to 5 minutes, less a random part of up to a quarter.
	RetryDelay func(d *Delivery, err error) time.Duration
	// MaxRetryDelay caps the result of RetryDelay. The default is 1 hour. A longer delay is shortened if the
	// message would expire first.
	MaxRetryDelay time.Duration
	// ShutdownTimeout is how long running handlers may continue after the context of Consume ends, before their own contexts are
	// cancelled. The default is 15 seconds; a negative value cancels them at once.
	ShutdownTimeout time.Duration
	// Logger receives handler errors and the failures that Consume recovers from. The default is [slog.Default].
	Logger *slog.Logger
	// Timeout is a handler's time limit, at which its context ends and the delivery has failed. A handler that ignores
	// this keeps its place in Concurrency, and can overlap its retry. If all do, Consume returns an error without
	// waiting for them. The default is no limit.
	Timeout time.Duration
	// Start says where a new group begins: "beginning" or "end". The default is the oldest message, too. But unless a manifest
	// declares the group, Consume then waits instead of creating one that would run finished messages again.
	Start string
	// NoReceiveAhead makes the consumer lease a message only once a handler is free. By default it buffers a backlog of
	// quick jobs for up to 200 ms, in a group without order, fairness, priorities or limits.
	NoReceiveAhead bool
}

// Consume delivers the messages of a topic to handler until ctx ends. Consumers with the same group share the messages; each
// group gets all of them. A new group starts at the oldest message.
//
// When ctx ends, Consume stops receiving, waits for the running handlers, acknowledges or releases their messages and returns
// nil. It outlasts outages of the cluster, and returns an error only if the token ([ErrUnauthorized]) or a name ([ErrInvalid])
// is rejected, if its first receive shows that an option or the TLS configuration is wrong, or if all handlers are stuck.
func (c *Client) Consume(ctx context.Context, topic, group string, handler Handler, opts ConsumeOptions) error {
	if handler == nil || opts.Concurrency < 0 || opts.Lease < 0 || opts.MaxRetryDelay < 0 || opts.Timeout < 0 {
		return invalid("Consume needs a handler, and Concurrency, Lease, MaxRetryDelay and Timeout must not be negative")
	}
	if opts.Start != "" && opts.Start != "beginning" && opts.Start != "end" {
		return invalid(`Start must be "beginning" or "end"`)
	}
	topic = c.topic(topic)
	w := worker.Worker{
		Client: c.api, Topic: topic, Group: group, Suspects: c.suspects, Groups: c.groups,
		Latest: opts.Start == "end", Earliest: opts.Start == "beginning",
		Concurrency:     cmp.Or(opts.Concurrency, 1),
		ReceiveAhead:    !opts.NoReceiveAhead,
		Lease:           roundUp(cmp.Or(opts.Lease, limits.VisibilityDefault)),
		ShutdownTimeout: cmp.Or(opts.ShutdownTimeout, worker.ShutdownTimeoutDefault),
		Log:             cmp.Or(opts.Logger, slog.Default()).With("topic", topic, "group", group),
		Timeout:         opts.Timeout,
		CancelTimeout:   worker.CancelTimeoutDefault,
		Handle: func(ctx context.Context, m *api.Delivery) error {
			d := deliveryOf(m)
			if err := handler.call(ctx, d); err != nil {
				return handlerError{err, d}
			}
			return nil
		},
		RetryDelay: opts.retryDelay,
	}
	return convert(ctx, w.Run(ctx))
}

// call runs the handler and turns a panic into an error, so that one bad message does not crash every consumer in turn.
func (h Handler) call(ctx context.Context, d *Delivery) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()
	return h(ctx, d)
}

// A handlerError lets RetryDelay see the same Delivery as the handler.
type handlerError struct {
	error
	delivery *Delivery
}

func (e handlerError) Unwrap() error { return e.error }

func (o *ConsumeOptions) retryDelay(m *api.Delivery, failure error) time.Duration {
	delay := worker.Backoff(m)
	if o.RetryDelay != nil {
		e, returned := errors.AsType[handlerError](failure)
		if !returned { // the time limit has passed
			e = handlerError{failure, deliveryOf(m)}
		}
		delay = o.RetryDelay(e.delivery, e.error)
	}
	return roundUp(min(max(delay, 0), cmp.Or(o.MaxRetryDelay, time.Hour), limits.RetentionMax))
}

func deliveryOf(m *api.Delivery) *Delivery {
	return &Delivery{
		ID: m.ID, Body: m.Body, ContentType: m.ContentType, Header: m.Header, Key: m.Header.Get(wire.HeaderKey),
		Attempt: worker.Attempts(m), PublishedAt: m.Timestamp, Priority: m.Priority(),
	}
}
