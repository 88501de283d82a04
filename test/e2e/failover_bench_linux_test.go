//go:build !portable

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// BenchmarkFailover kills the leader of three in-sync nodes while each follower has a client that
// publishes over HTTP and one that sends XADD. A port's pause is the longest request of its two clients
// that ended after the kill. Each kill has a new cluster. Run it with -benchtime 20x.
func BenchmarkFailover(b *testing.B) {
	pauses := make(map[string][]time.Duration)
	for b.Loop() {
		for port, pause := range failoverPauses(b) {
			pauses[port] = append(pauses[port], pause)
		}
	}
	b.ReportMetric(0, "ns/op")
	for port, all := range pauses {
		slices.Sort(all)
		b.ReportMetric(all[0].Seconds(), port+"-min-s")
		b.ReportMetric(all[len(all)/2].Seconds(), port+"-median-s")
		b.ReportMetric(all[len(all)-1].Seconds(), port+"-max-s")
	}
}

func failoverPauses(b *testing.B) map[string]time.Duration {
	const requests = 200 // of each client, before the kill and after it
	c := harness.Start(b, harness.Options{})
	c.WaitInSync(c.Zones()...)
	followers, leader := c.Followers()
	var (
		mu      sync.Mutex
		pauses  = make(map[string]time.Duration)
		clients sync.WaitGroup
		warm    atomic.Int64
		killed  atomic.Bool
	)
	run := func(port string, publish func() error) {
		for sent, after := 0, 0; after < requests; sent++ {
			if sent == requests {
				warm.Add(1)
			}
			began := time.Now()
			if err := publish(); err != nil {
				b.Errorf("%s: %v", port, err)
				return
			}
			if killed.Load() {
				after++
				mu.Lock()
				pauses[port] = max(pauses[port], time.Since(began))
				mu.Unlock()
			}
		}
	}
	body := strings.Repeat("x", 1<<10)
	for _, n := range followers {
		client, conn := n.NewClient(), resptest.Dial(b, n.Valkey)
		defer client.Close()
		clients.Go(func() { run("http", func() error { return publishOnce(b, client, []byte(body)) }) })
		clients.Go(func() {
			run("valkey", func() error {
				reply, err := conn.Do("XADD", "stream", "*", "body", body)
				if err == nil && reply.Kind != '$' {
					return fmt.Errorf("XADD: %+v", reply)
				}
				return err
			})
		})
	}
	testenv.Eventually(b, "all clients to publish", func() bool { return int(warm.Load()) == 2*len(followers) })
	killed.Store(true)
	leader.Kill()
	clients.Wait()
	for _, n := range c.Nodes {
		n.Kill()
		n.Wipe()
	}
	return pauses
}
