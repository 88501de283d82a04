package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
)

// The consumers of one client are one worker.
func TestMessageRunsAloneAmongAClientsConsumers(t *testing.T) {
	_, c, admin := startNode(t)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	await := func(topic, id, state string) {
		t.Helper()
		must(nil, testenv.Poll(time.Minute, func() error {
			s, err := c.Status(t.Context(), topic, id, "g")
			if err == nil && s.State != state {
				err = fmt.Errorf("%s is %s, want %s", topic, s.State, state)
			}
			return err
		}))
	}
	must(admin.CreateGroup(t.Context(), "suspects", "g", wire.Start{}, api.Settings{"maxDeliveries": 2}))
	suspect, slow := publish(t, c, "suspects", "x"), publish(t, c, "others", "slow")
	response, err := admin.Receive(t.Context(), "suspects", "g", api.ReceiveOptions{Visibility: time.Second})
	must(nil, err)
	must(response.All())
	await("suspects", suspect, "ready")

	ctx, stop := context.WithCancel(t.Context())
	var consumers sync.WaitGroup
	defer consumers.Wait()
	defer stop()
	finish, beside := make(chan struct{}), make(chan int, 1)
	consume := func(topic string, handler client.Handler) {
		consumers.Go(func() {
			if err := c.Consume(ctx, topic, "g", handler, client.ConsumeOptions{Concurrency: 2, ShutdownTimeout: -1}); err != nil {
				t.Error(err)
			}
		})
	}
	consume("others", func(ctx context.Context, _ *client.Delivery) error {
		select {
		case <-finish:
		case <-ctx.Done():
		}
		return nil
	})
	await("others", slow, "leased")
	consume("suspects", func(ctx context.Context, _ *client.Delivery) error {
		g, err := admin.Group(ctx, "others", "g")
		beside <- g.Inflight
		return err
	})
	await("suspects", suspect, "leased")
	close(finish)
	if n := <-beside; n > 0 {
		t.Errorf("it ran beside %d other messages", n)
	}
	await("others", publish(t, c, "others", "later"), "acknowledged")
}
