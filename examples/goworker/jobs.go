package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/client"
)

type order struct {
	ID    int    `json:"id"`
	Email string `json:"email"`
}

type email struct {
	To      string `json:"to"`
	Subject string `json:"subject"`
}

type shop struct {
	queue *client.Client
	mail  func(context.Context, email) error
}

// work runs both job types until ctx ends or one of them fails, and then waits for the running jobs.
func (s shop) work(ctx context.Context) error {
	options := client.ConsumeOptions{Concurrency: 10, Timeout: time.Minute, ShutdownTimeout: 15 * time.Second}
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return s.queue.Consume(ctx, "orders", "process-order", decoded(s.processOrder), options) })
	all.Go(func() error { return s.queue.Consume(ctx, "emails", "send-email", decoded(s.mail), options) })
	return all.Wait()
}

func (s shop) processOrder(ctx context.Context, o order) error {
	if o.Email == "" {
		return client.Final(fmt.Errorf("order %d has no email address", o.ID))
	}
	body, err := json.Marshal(email{To: o.Email, Subject: fmt.Sprint("Receipt for order ", o.ID)})
	if err != nil {
		return err
	}
	// A handler can run twice for one message. With this key, the receipt is still queued once.
	key := fmt.Sprint("receipt-", o.ID)
	_, err = s.queue.Publish(ctx, "emails", client.Message{Body: body, ContentType: "application/json", IdempotencyKey: key})
	return err
}

func decoded[T any](handle func(context.Context, T) error) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		var payload T
		if err := json.Unmarshal(d.Body, &payload); err != nil {
			return err
		}
		return handle(ctx, payload)
	}
}
