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
func TestAClientsConsumersRunOneSuspect(t *testing.T) {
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
	ids := map[string]string{}
	for _, topic := range []string{"first", "second"} {
		must(admin.CreateGroup(t.Context(), topic, "g", wire.Start{}, api.Settings{"maxDeliveries": 2}))
		ids[topic] = publish(t, c, topic, "x")
		response, err := admin.Receive(t.Context(), topic, "g", api.ReceiveOptions{Visibility: time.Second})
		must(nil, err)
		must(response.All())
	}

	ctx, stop := context.WithCancel(t.Context())
	var consumers sync.WaitGroup
	defer consumers.Wait()
	defer stop()
	started, finish := make(chan struct{}), make(chan struct{})
	consume := func(topic string, handler client.Handler) {
		consumers.Go(func() {
			if err := c.Consume(ctx, topic, "g", handler, client.ConsumeOptions{Concurrency: 2, ShutdownTimeout: -1}); err != nil {
				t.Error(err)
			}
		})
	}
	consume("first", func(ctx context.Context, _ *client.Delivery) error {
		close(started)
		select {
		case <-finish:
		case <-ctx.Done():
		}
		return nil
	})
	<-started
	consume("second", func(context.Context, *client.Delivery) error { return nil })
	await("second", ids["second"], "waiting")
	await("second", publish(t, c, "second", "healthy"), "acknowledged")
	close(finish)
	await("second", ids["second"], "acknowledged")
}
