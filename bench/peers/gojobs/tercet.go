package main

import (
	"context"
	"encoding/json"

	"tercet.dev/tercet/server/client"
)

type tercetQueue struct {
	client *client.Client
	topic  string
}

func openTercet(url, topic string) queue {
	return tercetQueue{must(client.New(client.Config{Servers: []string{url}})), topic}
}

func messageOf(p payload) client.Message {
	return client.Message{Body: must(json.Marshal(p)), ContentType: "application/json"}
}

func (q tercetQueue) send(ctx context.Context, p payload) error {
	_, err := q.client.Publish(ctx, q.topic, messageOf(p))
	return err
}

func (q tercetQueue) sendBatch(ctx context.Context, p payload, count int) error {
	messages := make([]client.Message, count)
	for i := range messages {
		messages[i] = messageOf(p)
	}
	_, err := q.client.PublishBatch(ctx, q.topic, messages)
	return err
}

func (q tercetQueue) work(ctx context.Context, _ payload, _, concurrency int, handled func()) error {
	return q.client.Consume(ctx, q.topic, "g", func(_ context.Context, d *client.Delivery) error {
		defer handled()
		return json.Unmarshal(d.Body, new(payload))
	}, client.ConsumeOptions{Concurrency: concurrency})
}
