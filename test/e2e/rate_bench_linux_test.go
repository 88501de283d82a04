//go:build !portable

package e2e

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/api"
)

// BenchmarkRateAccuracy lets long polls drain a backlog at a limited rate. It reports the achieved rate after the first second, and the most
// messages that arrived within one second. Run it with -benchtime 1x.
func BenchmarkRateAccuracy(b *testing.B) {
	const seconds = 11
	k := startKeysBench(b)
	for _, rate := range []int{1, 100, 10_000} {
		b.Run(fmt.Sprint(rate), func(b *testing.B) {
			k := &keysBench{b, k.cluster, k.client}
			topic := fmt.Sprint("t", rate)
			createGroup(b, k.cluster, topic, "g", fmt.Sprintf(`{"rate":"%d/s"}`, rate))
			for b.Loop() {
				k.fill(topic, (seconds+1)*rate, 1)
				times := k.arrivals(topic, seconds*rate+1)
				peak := 0
				for i, from := range times {
					n, _ := slices.BinarySearch(times[i:], from+time.Second)
					peak = max(peak, n)
				}
				b.ReportMetric(100*(seconds-1)/(times[seconds*rate]-times[rate]).Seconds(), "%-of-rate")
				b.ReportMetric(float64(peak), "peak-msg/s")
			}
		})
	}
}

// arrivals consumes at least n messages with long polls, and returns the times at which they arrived, in order.
func (k *keysBench) arrivals(topic string, n int) (times []time.Duration) {
	var mu sync.Mutex
	var acks errgroup.Group
	start := time.Now()
	k.each(n, func() (int, error) {
		response, err := k.client.Receive(k.Context(), topic, "g", api.ReceiveOptions{Max: 100, Wait: time.Second})
		if err != nil {
			return 0, err
		}
		ds, err := response.All()
		if err != nil || len(ds) == 0 {
			return 0, err
		}
		mu.Lock()
		defer mu.Unlock()
		var receipts []string
		for _, d := range ds {
			times, receipts = append(times, time.Since(start)), append(receipts, d.Receipt)
		}
		acks.Go(func() error { return k.client.AcknowledgeAll(k.Context(), topic, "g", receipts) })
		return len(ds), nil
	})
	if err := acks.Wait(); err != nil {
		k.Fatal(err)
	}
	return times
}

// BenchmarkRateKeysMemory reports the highest peak resident size of the nodes once a million keys are at their limit, each with another
// message waiting. Run it with -benchtime 1x.
func BenchmarkRateKeysMemory(b *testing.B) {
	const keys = 1_000_000
	k := startKeysBench(b)
	createGroup(b, k.cluster, "t", "g", `{"keyRate":"1/h"}`)
	for b.Loop() {
		k.fill("t", keys, keys)
		k.drain("t", "g", keys)
		k.fill("t", keys, keys)
		if ds, err := k.consume("t", "g"); len(ds) > 0 || err != nil {
			b.Fatalf("received %d messages of limited keys: %v", len(ds), err)
		}
	}
	reportPeakMemory(b, k.cluster)
}
