package client

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"time"

	api "tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/app/client/worker"
	"tercet.dev/tercet/internal/limits"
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

// Consume delivers the messages of a topic to handler until ctx ends. Consumers with the same group share the messages; each
// group gets all of them. A new group starts at the oldest message.
//
// When ctx ends, Consume stops receiving, waits for the running handlers, acknowledges or releases their messages and returns
// nil. It outlasts outages of the cluster, and returns an error only if the token ([ErrUnauthorized]) or a name ([ErrInvalid])
// is rejected, or if its first receive shows that an option or the TLS configuration is wrong.
func (c *Client) Consume(ctx context.Context, topic, group string, handler Handler, opts ConsumeOptions) error {
	if handler == nil || opts.Concurrency < 0 || opts.Lease < 0 || opts.MaxRetryDelay < 0 {
		return invalid("Consume needs a handler, and Concurrency, Lease and MaxRetryDelay must not be negative")
	}
	topic = c.topic(topic)
	w := worker.Worker{
		Client: c.api, Topic: topic, Group: group,
		Concurrency:     cmp.Or(opts.Concurrency, 1),
		Lease:           roundUp(cmp.Or(opts.Lease, limits.VisibilityDefault)),
		ShutdownTimeout: cmp.Or(opts.ShutdownTimeout, worker.ShutdownTimeoutDefault),
		Log:             cmp.Or(opts.Logger, slog.Default()).With("topic", topic, "group", group),
		Handle: func(ctx context.Context, m *api.Delivery) (time.Duration, error) {
			d := deliveryOf(m)
			err := handler.call(ctx, d)
			if err == nil || ctx.Err() != nil {
				return 0, err
			}
			return opts.retryDelay(d, err), err
		},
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

func (o *ConsumeOptions) retryDelay(d *Delivery, failure error) time.Duration {
	delay := worker.Backoff(d.Attempt)
	if o.RetryDelay != nil {
		delay = o.RetryDelay(d, failure)
	}
	return roundUp(min(max(delay, 0), cmp.Or(o.MaxRetryDelay, time.Hour), limits.RaisedRetentionMax))
}

func deliveryOf(m *api.Delivery) *Delivery {
	return &Delivery{
		ID: m.ID, Body: m.Body, ContentType: m.ContentType, Header: m.Header, Key: m.Header.Get(wire.HeaderKey),
		Attempt: int(m.Count), PublishedAt: m.Timestamp,
	}
}
