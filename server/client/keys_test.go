package client_test

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
	"tercet.dev/tercet/server/wire"
)

func TestKeys(t *testing.T) {
	t.Parallel()
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	c := connect(t, client.Config{Servers: []string{n.URL()}})
	if _, err := c.Publish(t.Context(), "t", client.Message{Key: "a\nb"}); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("a key with a line break: %v", err)
	}
	// The second message is coalesced into the first, which is therefore delivered again.
	m := client.Message{Key: "account 7", Header: http.Header{wire.HeaderConcurrencyKey: {"account 7"}}}
	results, err := c.PublishBatch(t.Context(), "t", []client.Message{m, m})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan *client.Delivery, 2)
	defer consume(t, c, "t", client.ConsumeOptions{Concurrency: 2}, func(_ context.Context, d *client.Delivery) error {
		got <- d
		return nil
	})()
	for attempt := 1; attempt <= 2; attempt++ {
		if d := <-got; d.ID != results[0].ID || d.Key != m.Key || d.Attempt != attempt {
			t.Errorf("attempt %d: %+v", attempt, d)
		}
	}
}
