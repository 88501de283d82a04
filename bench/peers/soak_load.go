package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
)

const (
	// failEvery makes one in this many jobs and pushed batches fail and be retried.
	failEvery = 10
	// pacedPublishers is how many fixed-rate publishers the soak test runs for each publisher of its calibration run. Each waits for its
	// response, so too few would fall behind schedule whenever latency doubles, and the test would measure their own backlog.
	pacedPublishers = 8
	// streamLength is the length to which the soak test trims its Valkey stream, which has no retention.
	streamLength = "50000"
)

// soakLoad is the soak test's load: several workloads that run at once, spread over all nodes.
type soakLoad struct {
	c     *tercetCluster
	parts []soakPart
	// latency collects publish latencies. Each sample of the p99 replaces it with an empty histogram.
	latency atomic.Pointer[bench.Histogram]
	// jobs and batches count the deliveries to the job handler and the push endpoint, which both fail periodically on purpose.
	jobs, batches atomic.Int64
}

type soakPart struct {
	title, way string
	w          bench.Workload
}

func newSoakLoad(c *tercetCluster) *soakLoad {
	part := func(title, way string, w bench.Workload) soakPart {
		w.Size, w.Batch, w.Group, w.ReceiveMax, w.Seed = 1024, 1, "g", settleAt, 1
		return soakPart{title, way, w}
	}
	return &soakLoad{c: c, parts: []soakPart{
		part("HTTP, 1 min retention; its consumers also take the next two", wayHTTP, bench.Workload{Topic: "orders", Publishers: 12, Consumers: 3, Retention: time.Minute}),
		part("same topic, 5 min retention, idempotency keys", wayHTTP, bench.Workload{Topic: "orders", Publishers: 6, Keyed: true, Retention: 5 * time.Minute}),
		part("same topic, 24 h retention", wayHTTP, bench.Workload{Topic: "orders", Publishers: 1, Rate: 2, Retention: 24 * time.Hour}),
		part("jobs for the Go client, 2 min retention", wayHTTP, bench.Workload{Topic: "jobs", Publishers: 2, Retention: 2 * time.Minute}),
		part("pushed singly and in batches, 2 min retention", wayPush, bench.Workload{Topic: "hooks", Publishers: 2, Consumers: 4, Retention: 2 * time.Minute}),
		part("stream, trimmed to "+streamLength+" entries", wayRESP, bench.Workload{Topic: "stream", Publishers: 6, Consumers: 3, Retention: time.Minute}),
	}}
}

// calibrate runs the soak test's workloads at full speed and sets each one's rate to half of what it reached.
func (l *soakLoad) calibrate(ctx context.Context, d time.Duration) error {
	results, err := l.run(ctx, "calibration", d)
	if err != nil {
		return err
	}
	for i, r := range results {
		w, done := &l.parts[i].w, r.Messages
		if w.Consumers > 0 {
			done = min(done, r.Acknowledged)
		}
		if done == 0 {
			return fmt.Errorf("%s: no message completed; failed: %v", l.parts[i].title, r.Failed)
		}
		if w.Rate == 0 {
			w.Rate = float64(done) / r.Elapsed.Seconds() / 2
			w.Publishers *= pacedPublishers
		}
	}
	return nil
}

// run runs all of the soak test's workloads on topics with a prefix, and returns their results.
func (l *soakLoad) run(ctx context.Context, prefix string, d time.Duration) ([]*bench.Result, error) {
	l.latency.Store(bench.NewHistogram())
	l.jobs.Store(0)
	l.batches.Store(0)
	helping, stop := context.WithCancel(ctx)
	defer stop()
	helpers, ctx := errgroup.WithContext(helping)
	helpers.Go(func() error { return l.work(ctx, prefix+"-jobs") })
	helpers.Go(func() error { return l.serveBatches(ctx, prefix+"-hooks") })
	helpers.Go(func() error { return l.trim(ctx, prefix+"-stream") })

	results := make([]*bench.Result, len(l.parts))
	parts, running := errgroup.WithContext(ctx)
	for i, p := range l.parts {
		w := p.w
		w.Topic, w.Duration = prefix+"-"+w.Topic, d
		parts.Go(func() (err error) {
			var driver prepared = &bench.HTTPDriver{Addrs: l.c.http, Workload: w}
			switch p.way {
			case wayRESP:
				driver = &bench.RESPDriver{Addrs: l.c.valkey, Workload: w}
			case wayPush:
				push := &bench.PushDriver{Addrs: l.c.http, Workload: w}
				defer func() { err = errors.Join(err, push.Close()) }()
				driver = push
			}
			results[i], err = drive(running, w, timedDriver{driver, &l.latency}, bench.Hooks{})
			return err
		})
	}
	err := parts.Wait()
	stop()
	return results, errors.Join(helpers.Wait(), err)
}

// work consumes a topic with the Go client, and fails some deliveries.
func (l *soakLoad) work(ctx context.Context, topic string) error {
	c, err := client.New(client.Config{Servers: l.c.http})
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Consume(ctx, topic, "workers", func(context.Context, *client.Delivery) error {
		if l.jobs.Add(1)%failEvery == 0 {
			return errors.New("planned failure")
		}
		return nil
	}, client.ConsumeOptions{Concurrency: 32, Logger: slog.New(slog.DiscardHandler)})
}

// serveBatches subscribes an endpoint that fails some pushed batches, until ctx ends.
func (l *soakLoad) serveBatches(ctx context.Context, topic string) error {
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status := http.StatusNoContent
		if _, err := io.Copy(io.Discard, r.Body); err != nil || l.batches.Add(1)%failEvery == 0 {
			status = http.StatusInternalServerError
		}
		w.WriteHeader(status)
	}))
	defer endpoint.Close()
	url := "http://" + l.c.http[0] + "/v1/subscriptions"
	body := fmt.Sprintf(`{"topic":%q,"consumerGroup":"batches","url":%q,"batchSize":20,"retryAfterSeconds":1}`, topic, endpoint.URL)
	resp, err := http.Post(url, wire.MediaJSON, strings.NewReader(body))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var made wire.Subscription
	if err := json.NewDecoder(resp.Body).Decode(&made); err != nil || made.ID == "" {
		return errors.Join(fmt.Errorf("POST %s: %s", url, resp.Status), err)
	}
	<-ctx.Done()
	return httpDelete(context.WithoutCancel(ctx), launch.Patient, url+"/"+made.ID)
}

// trim periodically trims a Valkey stream to streamLength entries, until ctx ends.
func (l *soakLoad) trim(ctx context.Context, stream string) error {
	for tick := time.Tick(2 * time.Second); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
			_, _ = redisCommand(ctx, l.c.valkey[0], "XTRIM", stream, "MAXLEN", streamLength) // on failure, the next tick trims
		}
	}
}

func (l *soakLoad) table(results []*bench.Result) string {
	var table strings.Builder
	table.WriteString("| load | messages/s | published | acknowledged by its consumers | failed requests |\n|---|--:|--:|--:|--:|\n")
	for i, r := range results {
		acknowledged, failed := "–", "0"
		if l.parts[i].w.Consumers > 0 {
			acknowledged = bench.FormatCount(float64(r.Acknowledged))
		}
		if len(r.Failed) > 0 {
			failed = fmt.Sprint(r.Failed)
		}
		fmt.Fprintf(&table, "| %s | %s | %s | %s | %s |\n", l.parts[i].title, bench.FormatCount(r.MessagesPerSecond()), bench.FormatCount(float64(r.Messages)), acknowledged, failed)
	}
	return table.String() + fmt.Sprintf("\nOne in %d of %s job deliveries and %s pushed batches failed on purpose and was retried.\n",
		failEvery, bench.FormatCount(float64(l.jobs.Load())), bench.FormatCount(float64(l.batches.Load())))
}

// timedDriver wraps a driver and records the latency of every publish in the histogram that its field to points at.
type timedDriver struct {
	prepared
	to *atomic.Pointer[bench.Histogram]
}

// Publisher implements bench.Driver.
func (d timedDriver) Publisher(i int) (bench.Publisher, error) {
	p, err := d.prepared.Publisher(i)
	return timedPublisher{p, d.to}, err
}

type timedPublisher struct {
	bench.Publisher
	to *atomic.Pointer[bench.Histogram]
}

// Publish implements bench.Publisher.
func (p timedPublisher) Publish(ctx context.Context, due time.Time) (bench.Ack, error) {
	defer func() { p.to.Load().Record(time.Since(due)) }()
	return p.Publisher.Publish(ctx, due)
}
