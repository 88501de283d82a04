package bench

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/test/harness"
)

var liveKeys = flag.Int64("live-keys", 0, "the idempotency keys that BenchmarkIdempotencyKeys stores first")

// publish runs a workload over HTTP at the leader.
func publish(b *testing.B, c *harness.Cluster, w bench.Workload) *bench.Result {
	w.Retention, w.Seed = time.Hour, rand.Uint64()
	d := &bench.HTTPDriver{Addrs: []string{c.Leader().HTTP}, Workload: w}
	if err := d.Prepare(); err != nil {
		b.Fatal(err)
	}
	result, err := bench.Run(b.Context(), w, d, bench.Hooks{})
	if err != nil {
		b.Fatal(err)
	}
	if len(result.Failed) > 0 {
		b.Log("failed requests:", result.Failed)
	}
	return result
}

// BenchmarkIdempotencyKeys compares the publish rate with a key for each message and without. An operation is one turn of each.
func BenchmarkIdempotencyKeys(b *testing.B) {
	c := harness.Start(b, harness.Options{})
	if *liveKeys > 0 {
		publish(b, c, bench.Workload{Topic: "live", Publishers: 64, Batch: 100, Size: 16, Messages: *liveKeys, Keyed: true})
	}
	for _, w := range []bench.Workload{{Batch: 1, Publishers: 256}, {Batch: 100, Publishers: 16}} {
		w.Topic, w.Size, w.Warmup, w.Duration = fmt.Sprint("batch-", w.Batch), 1024, 500*time.Millisecond, 2*time.Second
		b.Run(w.Topic, func(b *testing.B) {
			var plain, keyed float64
			for b.Loop() {
				w.Keyed = false
				plain += publish(b, c, w).MessagesPerSecond()
				w.Keyed = true
				keyed += publish(b, c, w).MessagesPerSecond()
			}
			b.ReportMetric(keyed/float64(b.N), "keyed/s")
			b.ReportMetric(keyed/plain, "rate-ratio")
		})
	}
}

// BenchmarkLargeMessage publishes, receives and acknowledges 100 MiB. Then it compares the latency of 200 small publishes
// a second, alone and beside ten such transfers.
func BenchmarkLargeMessage(b *testing.B) {
	c := harness.Start(b, harness.Options{})
	client, body := c.Leader().NewClient(), make([]byte, 100<<20)
	defer client.Close()
	rand.NewChaCha8([32]byte{}).Read(body)

	b.Run("alone", func(b *testing.B) {
		var sending time.Duration
		for b.Loop() {
			took, err := transfer(b.Context(), client, body)
			if err != nil {
				b.Fatal(err)
			}
			sending += took
		}
		b.ReportMetric(float64(sending.Milliseconds())/float64(b.N), "publish-ms")
		usage, err := bench.ReadProcess(c.Leader().Process().PID)
		if err != nil {
			b.Fatal(err)
		}
		b.ReportMetric(float64(usage.RSS>>20), "leader-MiB")
	})
	b.Run("beside", func(b *testing.B) {
		small := bench.Workload{Topic: "small", Publishers: 16, Batch: 1, Size: 1024, Rate: 200, Duration: 2 * time.Second}
		alone, beside := bench.NewHistogram(), bench.NewHistogram()
		for b.Loop() {
			alone.Merge(publish(b, c, small).Publish)
			measuring, stop := context.WithCancel(b.Context())
			var transfers errgroup.Group
			for range 10 {
				transfers.Go(func() (err error) {
					for measuring.Err() == nil && err == nil {
						_, err = transfer(b.Context(), client, body)
					}
					return err
				})
			}
			beside.Merge(publish(b, c, small).Publish)
			stop()
			if err := transfers.Wait(); err != nil {
				b.Log(err) // a slow disk refuses some
			}
		}
		b.ReportMetric(float64(alone.Percentiles().P99), "alone-p99-µs")
		b.ReportMetric(float64(beside.Percentiles().P99), "beside-p99-µs")
	})
}

// transfer publishes a message, and receives and acknowledges one. It returns the duration of the publish.
func transfer(ctx context.Context, client *harness.Client, body []byte) (time.Duration, error) {
	began := time.Now()
	if p := client.Publish(ctx, "large", body, map[string]string{"Vqs-Retention-Seconds": "600"}); p.Outcome != harness.OK {
		return 0, fmt.Errorf("publish: %v", p.Answer)
	}
	took := time.Since(began)
	ds, a := client.Receive(ctx, harness.Receive{Topic: "large", Group: "g", Visibility: time.Hour, Multipart: true})
	if len(ds) != 1 || len(ds[0].Body) != len(body) {
		return 0, fmt.Errorf("receive: %d messages, %v", len(ds), a)
	}
	if a := client.Ack(ctx, "large", "g", ds[0].Receipt); a.Outcome != harness.OK {
		return 0, fmt.Errorf("acknowledge: %v", a)
	}
	return took, nil
}
