package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"

	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/node"
)

func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	// An embedded node stands in for a cluster.
	n, err := node.Start(ctx, node.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	c, err := client.New(client.Config{Servers: []string{n.URL()}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	_, err = c.Publish(ctx, "orders", client.Message{Body: []byte(`{"id": 1}`), ContentType: "application/json", IdempotencyKey: "order-1"})
	if errors.Is(err, client.ErrOutcomeUnknown) {
		log.Print("the order may be stored; publishing it again with the same key is safe")
	} else if err != nil {
		log.Fatal(err)
	}

	err = c.Consume(ctx, "orders", "billing", func(_ context.Context, d *client.Delivery) error {
		fmt.Printf("%s, attempt %d\n", d.Body, d.Attempt)
		stop() // a real consumer runs until Ctrl-C
		return nil
	}, client.ConsumeOptions{Concurrency: 8})
	if err != nil {
		log.Fatal(err)
	}
	// Output: {"id": 1}, attempt 1
}

func ExampleClient_PublishBatch() {
	ctx := context.Background()
	n, err := node.Start(ctx, node.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()
	c, err := client.New(client.Config{Servers: []string{n.URL()}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	var messages []client.Message
	for i := range 250 {
		messages = append(messages, client.Message{Body: fmt.Append(nil, i)})
	}
	for batch := range slices.Chunk(messages, client.MaxBatch) {
		results, err := c.PublishBatch(ctx, "numbers", batch)
		if err != nil {
			log.Fatal(err) // results[i].Err says which messages failed
		}
		fmt.Println(len(results), "stored")
	}
	// Output:
	// 100 stored
	// 100 stored
	// 50 stored
}
