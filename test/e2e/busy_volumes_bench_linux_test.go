//go:build !portable

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/cloudvolume"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// These benchmarks show whether ordinary work costs a cluster a copy or its leader. Those on volumes need root.
//
//	go test ./test/e2e -run '^$' -bench 'BusyVolumes|SecondFailure|Return|NewLeader' -benchtime 1x -timeout 1h

// observe reports the health of the cluster, and the publishes of stop, over a time.
func observe(b *testing.B, n *harness.Node, d time.Duration, stop func() latencies) {
	watch := watchHealth(b, n)
	time.Sleep(d)
	h, l := watch(), stop()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(100*float64(h.degraded)/float64(h.samples), "%-two-copies")
	b.ReportMetric(float64(h.elections), "terms")
	b.ReportMetric(float64(len(l.took))/d.Seconds(), "calls/s")
	b.ReportMetric(float64(l.failed), "failed")
	for name, q := range map[string]float64{"p50-ms": 0.5, "p99-ms": 0.99, "longest-ms": 1} {
		b.ReportMetric(l.quantile(q).Seconds()*1000, name)
	}
}

// trickle publishes a small message every 10 ms.
func trickle(b *testing.B, n *harness.Node) (stop func() latencies) {
	return timedPublishers(b, n, 1, randomBodies(1, 100), 10*time.Millisecond)
}

// overwrite sets random ones of that many keys at a node, until stop is called. written counts the bytes.
func overwrite(b *testing.B, n *harness.Node, keys, size int, written *atomic.Int64) (stop func()) {
	conn, value, i := resptest.Dial(b, n.Valkey), string(randomBodies(1, size)[0]), 0
	return callers(b, n, 1, func(context.Context, *harness.Client) {
		command := []string{"MSET"}
		for range 256 << 10 / size {
			i++
			command = append(command, strconv.Itoa(i*1_000_003%keys), value)
		}
		if reply, err := conn.Do(command...); err == nil && reply.Text == "OK" {
			written.Add(256 << 10)
		}
	})
}

func BenchmarkBusyVolumes(b *testing.B) {
	const period = 30 * time.Second
	for name, backlog := range map[string]struct {
		batch, consumers int
		header           map[string]string
	}{"drain": {64, 16, nil}, "drain-by-many": {64, 128, nil}, "drain-single": {1, 16, nil}, "drain-delayed": {64, 16, map[string]string{"Vqs-Delay-Seconds": "1"}}} {
		b.Run(name, func(b *testing.B) {
			c := storeBacklog(b, backlog.batch, backlog.header)
			c.drain(backlog.consumers)
			observe(b, c.Leader(), period, trickle(b, c.Leader()))
			b.ReportMetric(float64(c.received.Load()>>20)/period.Seconds(), "received-MiB/s")
		})
	}
	b.Run("snapshot", func(b *testing.B) {
		c := storeBacklog(b, 64, nil)
		followers, leader := c.Followers()
		followers[0].Kill()
		followers[0].Wipe()
		if answer := leader.NewClient().Do(b.Context(), http.MethodPost, "/v1/cluster/members/"+followers[0].ID+"/replace", nil, nil); answer.Outcome != harness.OK {
			b.Fatal(answer)
		}
		followers[0].Start()
		observe(b, leader, period, trickle(b, leader))
	})
	b.Run("compactions", func(b *testing.B) {
		c := startOnVolumes(b, 6<<30)
		overwrite(b, c.Leader(), 300_000, 1<<10, &c.published)
		await(b, "the keys", &c.published, 400<<20)
		c.limit(cloudvolume.Small, c.Nodes...)
		observe(b, c.Leader(), 3*period, trickle(b, c.Leader()))
	})
	b.Run("64-publishers", func(b *testing.B) {
		c := startOnVolumes(b, 6<<30)
		c.limit(cloudvolume.Small, c.Nodes...)
		// Through the Valkey port, whose clients leave the processors to the nodes.
		conns, body := make(chan *resptest.Conn, 64), string(randomBodies(1, 1<<10)[0])
		for range cap(conns) {
			conns <- resptest.Dial(b, c.Leader().Valkey)
		}
		observe(b, c.Leader(), period/3, timedCallers(b, c.Leader(), cap(conns), 0, func(context.Context, *harness.Client) bool {
			conn := <-conns
			defer func() { conns <- conn }()
			reply, err := conn.Do("XADD", "timed", "*", "body", body)
			return err == nil && reply.Kind == '$'
		}))
	})
	b.Run("slow-follower", func(b *testing.B) {
		c, slow := startOnVolumes(b, 6<<30), cloudvolume.GP3
		followers, leader := c.Followers()
		slow.Latency = 100 * time.Millisecond
		c.limit(cloudvolume.GP3, c.Nodes...)
		c.limit(slow, followers[0])
		warmUp := timedPublishers(b, leader, 16, randomBodies(16, 1<<10), 0)
		c.awaitOut(followers[0])
		warmUp()
		observe(b, leader, period/2, timedPublishers(b, leader, 16, randomBodies(16, 1<<10), 0))
	})
	b.Run("equally-slow", func(b *testing.B) {
		c := startOnVolumes(b, 6<<30)
		c.limit(cloudvolume.Limits{Latency: 100 * time.Millisecond, Bandwidth: 12 << 20}, c.Nodes...)
		warmUp := trickle(b, c.Leader()) // only small batches show the log the latency
		time.Sleep(3 * time.Second)
		warmUp()
		observe(b, c.Leader(), 2*period, timedPublishers(b, c.Leader(), 16, randomBodies(64, 4<<10), 0))
	})
}

// BenchmarkSecondFailure runs bulk publishes beside a slow zone without the bandwidth for them. Then its disk hangs, or the other
// follower is killed.
func BenchmarkSecondFailure(b *testing.B) {
	for _, failure := range []string{"hang", "kill"} {
		b.Run(failure, func(b *testing.B) {
			c := startOnVolumes(b, 6<<30)
			followers, leader := c.Followers()
			c.limit(cloudvolume.GP3, c.Nodes...)
			c.limit(cloudvolume.Limits{Latency: 60 * time.Millisecond, Bandwidth: 8 << 20}, followers[0])
			timedPublishers(b, leader, 16, randomBodies(64, 4<<10), 0)
			c.awaitOut(followers[0])
			time.Sleep(20 * time.Second)
			stop := trickle(b, leader)
			if failure == "kill" {
				followers[1].Kill()
			} else {
				c.limit(cloudvolume.Limits{Latency: 20 * time.Second}, followers[0])
				defer c.limit(cloudvolume.Limits{}, followers[0])
			}
			observe(b, leader, 20*time.Second, stop)
		})
	}
}

// BenchmarkReturn restarts a follower that has missed 2 GiB of writes to 1 MiB of data.
func BenchmarkReturn(b *testing.B) {
	c := startOnVolumes(b, 6<<30)
	followers, leader := c.Followers()
	followers[0].Kill()
	stop := overwrite(b, leader, 64, 16<<10, &c.published)
	await(b, "the writes", &c.published, 2<<30)
	stop()
	c.limit(cloudvolume.GP3, c.Nodes...)
	c.measure(b, "return", followers[0], followers[0].Start)
	b.ReportMetric(0, "ns/op")
}

// BenchmarkNewLeader stops the leader of a cluster with as much work for its successor as the limits allow. One term is the best result.
func BenchmarkNewLeader(b *testing.B) {
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	defer endpoint.Close()
	type call struct{ method, path, body string }
	topic := func(i int64) call { return call{http.MethodPut, fmt.Sprint("/v1/topics/t", i), "{}"} }
	subscription := func(topic string) call {
		return call{http.MethodPost, "/v1/subscriptions", fmt.Sprintf(`{"topic":%q,"consumerGroup":"g","url":%q,"batchSize":1}`, topic, endpoint.URL)}
	}
	for name, work := range map[string]struct {
		count int64
		calls func(i int64) []call
	}{
		"prefix": {20_000, func(i int64) []call {
			if i == 1 {
				return []call{topic(i), subscription("t*")}
			}
			return []call{topic(i)}
		}},
		"subscriptions": {10_000, func(i int64) []call { return []call{topic(i), subscription(fmt.Sprint("t", i))} }},
		"schedules": {10_000, func(i int64) []call {
			return []call{{http.MethodPut, fmt.Sprint("/v1/schedules/s", i), `{"topic":"ticks","cron":"* * * * *"}`}}
		}},
	} {
		b.Run(name, func(b *testing.B) {
			c := harness.Start(b, harness.Options{Args: []string{"--push-allow", "127.0.0.0/8"}})
			var begun, done atomic.Int64
			stop := callers(b, c.Leader(), 16, func(ctx context.Context, client *harness.Client) {
				i := begun.Add(1)
				if i > work.count {
					<-ctx.Done()
					return
				}
				defer done.Add(1)
				for _, call := range work.calls(i) {
					header := map[string]string{"Content-Type": "application/json"}
					if answer := client.Do(ctx, call.method, call.path, header, strings.NewReader(call.body)); answer.Outcome != harness.OK {
						b.Error(answer)
						begun.Store(work.count)
						done.Store(work.count)
					}
				}
			})
			await(b, "the set-up", &done, work.count)
			stop()
			followers, leader := c.Followers()
			go func() { time.Sleep(time.Second); leader.Kill() }()
			observe(b, followers[0], 20*time.Second, trickle(b, followers[0]))
		})
	}
}
