package main

import (
	"context"
	"errors"
	"testing"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
)

func TestOrderCausesAReceipt(t *testing.T) {
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	queue, _ := client.New(client.Config{Servers: []string{n.URL()}})
	if _, err := queue.Publish(t.Context(), "orders", client.Message{Body: []byte(`{"id": 7, "email": "ada@example.com"}`)}); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var got email
	err = shop{queue, func(_ context.Context, e email) error { got = e; stop(); return nil }}.work(ctx)
	if err != nil || got.Subject != "Receipt for order 7" {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestOrderWithoutAnAddressIsNotRetried(t *testing.T) {
	if err := (shop{}).processOrder(t.Context(), order{ID: 7}); !errors.Is(err, client.ErrFinal) {
		t.Error(err)
	}
}
