//go:build !portable

package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// keysBench is a cluster of three processes and a client of its leader.
type keysBench struct {
	*testing.B
	cluster *harness.Cluster
	client  *api.Client
}

// keysWorkers is the number of concurrent publishers, and of consumers.
const keysWorkers = 4

func startKeysBench(b *testing.B) *keysBench {
	c := harness.Start(b, harness.Options{})
	cl, err := api.New(api.Options{Servers: []string{c.Leader().URL()}})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(cl.Close)
	return &keysBench{b, c, cl}
}

// each runs step on all workers until it has counted n messages.
func (k *keysBench) each(n int, step func() (int, error)) {
	var done atomic.Int64
	var workers errgroup.Group
	for range keysWorkers {
		workers.Go(func() error {
			for done.Load() < int64(n) {
				count, err := step()
				done.Add(int64(count))
				if err != nil {
					done.Store(int64(n))
					return err
				}
			}
			return nil
		})
	}
	if err := workers.Wait(); err != nil {
		k.Fatal(err)
	}
}

// fill publishes n messages of 100 bytes in batches of 100, with keys in rotation.
func (k *keysBench) fill(topic string, n, keys int) {
	var next atomic.Int64
	k.each(n, func() (int, error) {
		batch := make([]api.Message, 100)
		first := int(next.Add(100)) - 100
		if first >= n {
			return 0, nil
		}
		for i := range batch {
			batch[i] = api.Message{Body: make([]byte, 100), Header: api.WithKey(nil, fmt.Sprint("key-", (first+i)%keys))}
		}
		_, _, err := k.client.SendBatch(k.Context(), topic, batch, api.Default)
		return len(batch), err
	})
}

// consume receives up to 100 messages and acknowledges them.
func (k *keysBench) consume(topic, group string) ([]*api.Delivery, error) {
	response, err := k.client.Receive(k.Context(), topic, group, api.ReceiveOptions{Max: 100})
	if err != nil {
		return nil, err
	}
	ds, err := response.All()
	if err != nil || len(ds) == 0 {
		return nil, err
	}
	receipts := make([]string, len(ds))
	for i, d := range ds {
		receipts[i] = d.Receipt
	}
	return ds, k.client.AcknowledgeAll(k.Context(), topic, group, receipts)
}

// drain consumes n messages and returns how long that took.
func (k *keysBench) drain(topic, group string, n int) time.Duration {
	start := time.Now()
	k.each(n, func() (int, error) {
		ds, err := k.consume(topic, group)
		return len(ds), err
	})
	return time.Since(start)
}

// BenchmarkKeysFair measures the time from publishing a message to acknowledging it, behind a million messages of another key.
func BenchmarkKeysFair(b *testing.B) {
	k := startKeysBench(b)
	createGroup(b, k.cluster, "t", "g", `{"fair":true}`)
	k.fill("t", 1_000_000, 1)
	var took []time.Duration
	for b.Loop() {
		for range 100 {
			start := time.Now()
			id, _, err := k.client.Send(b.Context(), "t", api.Message{Body: []byte("x"), Header: api.WithKey(nil, "other")}, api.Default)
			for ds := []*api.Delivery(nil); err == nil && !slices.ContainsFunc(ds, func(d *api.Delivery) bool { return d.ID == id }); {
				ds, err = k.consume("t", "g")
			}
			took = append(took, time.Since(start))
			if err != nil {
				b.Fatal(err)
			}
		}
	}
	slices.Sort(took)
	b.ReportMetric(took[len(took)/2].Seconds()*1000, "p50-ms")
	b.ReportMetric(took[len(took)-1].Seconds()*1000, "max-ms")
}

// BenchmarkKeysMemory reports the highest peak resident size of the nodes once an ordered, fair group has had a million distinct keys
// waiting, and has delivered them. Run it with -benchtime 1x.
func BenchmarkKeysMemory(b *testing.B) {
	k := startKeysBench(b)
	createGroup(b, k.cluster, "t", "g", `{"ordered":true,"fair":true}`)
	for b.Loop() {
		k.fill("t", 1_000_000, 1_000_000)
		k.drain("t", "g", 1_000_000)
	}
	reportPeakMemory(b, k.cluster)
}

// reportPeakMemory reports the highest peak resident size of the nodes.
func reportPeakMemory(b *testing.B, c *harness.Cluster) {
	peak := 0
	for _, n := range c.Nodes {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Process().PID))
		_, line, _ := strings.Cut(string(status), "VmHWM:")
		var kib int
		if _, missing := fmt.Sscan(line, &kib); missing != nil {
			b.Fatal(err, missing)
		}
		peak = max(peak, kib)
	}
	b.ReportMetric(float64(peak)/1024, "peak-MiB/node")
}

// BenchmarkKeysOrdered lets a plain and an ordered group consume the same messages of 1,000 keys in alternating rounds.
func BenchmarkKeysOrdered(b *testing.B) {
	const round = 50_000
	k := startKeysBench(b)
	createGroup(b, k.cluster, "t", "plain", `{}`)
	createGroup(b, k.cluster, "t", "ordered", `{"ordered":true}`)
	var plain, ordered time.Duration
	messages := 0.0
	for b.Loop() {
		k.fill("t", round, 1000)
		plain += k.drain("t", "plain", round)
		ordered += k.drain("t", "ordered", round)
		messages += round
	}
	b.ReportMetric(messages/plain.Seconds(), "plain-msg/s")
	b.ReportMetric(messages/ordered.Seconds(), "ordered-msg/s")
	b.ReportMetric(100*plain.Seconds()/ordered.Seconds(), "%-of-plain")
}
