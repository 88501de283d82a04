package swarm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/client"
)

// silence freezes a node under the Go client's senders and workers, which start at that node. With starve, it first runs
// only now and then, so that it completes requests that have been copied.
func (w *world) silence(x args) {
	w.heal(nil)
	n := w.victims(x)[0]
	if !n.Alive() {
		return
	}
	w.disturbed.Store(true)
	jobs := w.startJobs(fmt.Sprint("jobs", w.played), n)
	defer jobs.stop()
	jobs.expectProgress(healTime)
	for turn := range x.int("starve") {
		n.Pause()
		time.Sleep(time.Duration(700+150*turn) * time.Millisecond) // about when a client leaves
		n.Resume()
		time.Sleep(50 * time.Millisecond)
	}
	n.Pause()
	jobs.expectProgress(healTime)
	n.Resume()
	jobs.finish()
}

// A jobLoad is real senders and workers on one topic. Each body is a number.
type jobLoad struct {
	w     *world
	topic string
	queue *client.Client

	sendersStop, workersStop context.CancelFunc
	senders, workers         sync.WaitGroup
	// begun is the number of the last send that has begun.
	begun atomic.Int64

	mu      sync.Mutex
	sent    []int64
	handled map[int64]string
}

func (w *world) startJobs(topic string, first *node) *jobLoad {
	urls := []string{first.URL()}
	for _, n := range *w.front.Load() {
		if n != first {
			urls = append(urls, n.URL())
		}
	}
	queue, err := client.New(client.Config{Servers: urls, Token: secret("admin"), RetryTimeout: healTime})
	w.check(err)
	j := &jobLoad{w: w, topic: topic, queue: queue, handled: map[int64]string{}}
	var sending, working context.Context
	working, j.workersStop = context.WithCancel(w.Context())
	sending, j.sendersStop = context.WithCancel(working)
	for range 2 {
		j.workers.Go(func() {
			options := client.ConsumeOptions{Concurrency: 4, Lease: 3 * time.Second, Logger: slog.New(slog.DiscardHandler)}
			if err := queue.Consume(working, topic, "g", j.handle, options); err != nil {
				w.report("workers", topic, "a worker has ended: %v", err)
			}
		})
		j.senders.Go(func() {
			for syncutil.Sleep(sending, 50*time.Millisecond) {
				j.send(working)
			}
		})
	}
	return j
}

func (j *jobLoad) send(ctx context.Context) {
	number := j.begun.Add(1)
	_, err := j.queue.Publish(ctx, j.topic, client.Message{Body: strconv.AppendInt(nil, number, 10)})
	if err != nil {
		if ctx.Err() == nil {
			j.w.report("workers", j.topic, "send %d: %v", number, err)
		}
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.sent = append(j.sent, number)
}

func (j *jobLoad) handle(_ context.Context, d *client.Delivery) error {
	number, err := strconv.ParseInt(string(d.Body), 10, 64)
	j.mu.Lock()
	defer j.mu.Unlock()
	if id, seen := j.handled[number]; err != nil || seen && id != d.ID {
		j.w.report("workers", j.topic, "message %s, %q, is altered or was also stored as %q", d.ID, d.Body, id)
	}
	j.handled[number] = d.ID
	return nil
}

// expectProgress waits until a message has been sent and handled whose send had not begun.
func (j *jobLoad) expectProgress(limit time.Duration) {
	begun := j.begun.Load()
	j.expect(limit, func() error {
		if slices.ContainsFunc(j.sent, func(number int64) bool { return number > begun && j.handled[number] != "" }) {
			return nil
		}
		return errors.New("no new message was sent and handled")
	})
}

// finish stops the senders, and waits until every message is handled.
func (j *jobLoad) finish() {
	j.sendersStop()
	j.senders.Wait()
	j.expect(healTime, func() error {
		if i := slices.IndexFunc(j.sent, func(number int64) bool { return j.handled[number] == "" }); i >= 0 {
			return fmt.Errorf("message %d was sent and never handled", j.sent[i])
		}
		return nil
	})
}

func (j *jobLoad) expect(limit time.Duration, check func() error) {
	j.w.checks.add("workers", 1)
	err := poll(limit, func() error {
		j.mu.Lock()
		defer j.mu.Unlock()
		return check()
	})
	if err != nil {
		j.w.report("workers", j.topic, "%v", err)
	}
}

func (j *jobLoad) stop() {
	j.workersStop()
	j.senders.Wait()
	j.workers.Wait()
	j.queue.Close()
}
