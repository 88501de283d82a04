//go:build !portable

package e2e

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// BenchmarkDebounce compares delayed publishes with and without a debounce key, which is one of 10,000. Each kind has a cluster, so
// that it pays for its own checkpoints. An operation is one turn of each.
func BenchmarkDebounce(b *testing.B) {
	for _, c := range []struct{ batch, size, requests int }{{1, 1024, 200}, {100, 1024, 10}, {100, 100, 10}} {
		b.Run(fmt.Sprintf("batch=%d/bytes=%d", c.batch, c.size), func(b *testing.B) {
			plain, debounced := startDelayedLoad(b, 0), startDelayedLoad(b, 10_000)
			for b.Loop() {
				plain.turn(b, c.requests, c.batch, c.size)
				debounced.turn(b, c.requests, c.batch, c.size)
			}
			messages := float64(b.N * delayedPublishers * c.requests * c.batch)
			b.ReportMetric(messages/plain.elapsed.Seconds(), "delayed/s")
			b.ReportMetric(plain.elapsed.Seconds()/debounced.elapsed.Seconds(), "rate-ratio")
			b.ReportMetric(float64(plain.stop().Microseconds())/messages, "cpu-µs/delayed")
			b.ReportMetric(float64(debounced.stop().Microseconds())/messages, "cpu-µs/debounced")
		})
	}
}

const delayedPublishers = 64

type delayedLoad struct {
	cluster *harness.Cluster
	client  *api.Client
	keys    int
	elapsed time.Duration
}

func startDelayedLoad(b *testing.B, keys int) *delayedLoad {
	c := harness.Start(b, harness.Options{})
	client, err := api.New(api.Options{Servers: []string{c.Leader().URL()}})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(client.Close)
	return &delayedLoad{cluster: c, client: client, keys: keys}
}

// stop ends the nodes and returns their CPU time.
func (l *delayedLoad) stop() (total time.Duration) {
	for _, n := range l.cluster.Nodes {
		p := n.Process()
		n.Kill()
		total += p.CPU()
	}
	return total
}

func (l *delayedLoad) turn(b *testing.B, requests, batch, size int) {
	var publishers errgroup.Group
	began, body := time.Now(), make([]byte, size)
	for range delayedPublishers {
		publishers.Go(func() (err error) {
			messages := make([]api.Message, batch)
			for n := 0; n < requests && err == nil; n++ {
				for i := range messages {
					messages[i] = api.Message{Body: body, Delay: time.Hour}
					if l.keys > 0 {
						messages[i].DebounceKey = strconv.Itoa(rand.IntN(l.keys))
					}
				}
				if batch == 1 {
					_, _, err = l.client.Send(b.Context(), "t", messages[0], api.Default)
				} else {
					_, _, err = l.client.SendBatch(b.Context(), "t", messages, api.Default)
				}
			}
			return err
		})
	}
	if err := publishers.Wait(); err != nil {
		b.Fatal(err)
	}
	l.elapsed += time.Since(began)
}
