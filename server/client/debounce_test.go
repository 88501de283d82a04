package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
)

func TestDebounce(t *testing.T) {
	t.Parallel()
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	c := connect(t, client.Config{Servers: []string{n.URL()}})
	for _, m := range []client.Message{{DebounceKey: "k"}, {DebounceKey: "k ", Delay: time.Second}} {
		if _, err := c.Publish(t.Context(), "t", m); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%+v: %v", m, err)
		}
	}
	results, err := c.PublishBatch(t.Context(), "t", []client.Message{
		{DebounceKey: "k", Delay: time.Second, DebounceMaxWait: time.Second}, {DebounceKey: "k", Delay: time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan string, 2)
	defer consume(t, c, "t", client.ConsumeOptions{}, func(ctx context.Context, d *client.Delivery) error {
		if _, err := c.Publish(ctx, "copies", client.Message{Body: d.Body, Header: d.Header}); err != nil {
			t.Errorf("forwarding the message: %v", err)
		}
		got <- d.ID
		return nil
	})()
	if id := <-got; id != results[1].ID {
		t.Errorf("received %s of %v", id, results)
	}
}
