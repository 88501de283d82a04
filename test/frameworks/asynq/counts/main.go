// Command counts fills queues of Asynq and prints its own counts for ../../jobqueues_test.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/hibiken/asynq"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	valkey := must(asynq.ParseRedisURI(os.Getenv("VALKEY_URL")))
	client, inspector := asynq.NewClient(valkey), asynq.NewInspector(valkey)
	add := func(n int, queue, outcome string, options ...asynq.Option) {
		for range n {
			must(client.Enqueue(asynq.NewTask(outcome, []byte(`{"n":1}`)), append(options, asynq.Queue(queue))...))
		}
	}
	add(3, "busy", "fail", asynq.MaxRetry(0))
	add(1, "busy", "fail")
	add(4, "busy", "run")
	add(50, "default", "run")
	add(5, "default", "run", asynq.ProcessIn(time.Hour))
	add(2, "paused", "run")
	server := asynq.NewServer(valkey, asynq.Config{Concurrency: 2, Queues: map[string]int{"busy": 1}, LogLevel: asynq.ErrorLevel,
		RetryDelayFunc: func(int, error, *asynq.Task) time.Duration { return time.Hour }})
	if err := errors.Join(inspector.PauseQueue("paused"), server.Start(asynq.HandlerFunc(handle))); err != nil {
		log.Fatal(err)
	}
	for q := new(asynq.QueueInfo); q.Active != 2 || q.Pending != 2; q = must(inspector.GetQueueInfo("busy")) {
		time.Sleep(100 * time.Millisecond)
	}
	for _, name := range must(inspector.Queues()) {
		q := must(inspector.GetQueueInfo(name))
		since := time.Now().Add(-q.Latency)
		fmt.Printf("queue %s\n", must(json.Marshal(map[string]any{"name": "asynq:{" + name + "}", "paused": q.Paused, "waiting": q.Pending,
			"running": q.Active, "delayed": q.Scheduled + q.Retry, "failed": q.Archived, "since": float64(since.UnixMilli()) / 1000})))
	}
	fmt.Println("counted all")
	time.Sleep(time.Hour)
}

func handle(ctx context.Context, task *asynq.Task) error {
	if task.Type() == "run" {
		<-ctx.Done()
	}
	return errors.New("no")
}
