//go:build !portable

package e2e

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"tercet.dev/tercet/internal/testing/cloudvolume"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

var (
	storedGiB = flag.Float64("stored", 10, "GiB of messages that BenchmarkCatchUp stores")
	downFor   = flag.Duration("down", 2*time.Minute, "how long the reboot of BenchmarkCatchUp takes")
	loadShare = flag.Float64("load", 0.25, "share of a volume's bandwidth that the publishes of BenchmarkCatchUp use")
	onGP3     = flag.Bool("gp3", false, "run BenchmarkCatchUp on volumes of 3,000 IOPS and 125 MiB/s, instead of 500 and 30")
)

// publish sends batches of 64 messages of 4 KiB, at up to a rate in bytes, until more returns false.
func (c *volumeCluster) publish(topic, retention string, perSecond rate.Limit, more func() bool) {
	const batchBytes = 256 << 10
	pace, leader := rate.NewLimiter(perSecond, 32*batchBytes), c.Leader()
	header := func(int) map[string]string { return map[string]string{"Vqs-Retention-Seconds": retention} }
	var publishers sync.WaitGroup
	for range 16 {
		publishers.Go(func() {
			client, bodies := leader.NewClient(), make([][]byte, batchBytes>>12)
			defer client.Close()
			for i := range bodies {
				bodies[i] = make([]byte, 4<<10)
				_, _ = rand.Read(bodies[i])
			}
			for more() && pace.WaitN(context.Background(), batchBytes) == nil {
				if _, answer := client.BatchWith(context.Background(), topic, bodies, header); answer.Outcome == harness.OK {
					c.published.Add(batchBytes)
				} else {
					c.failed.Add(1)
				}
			}
		})
	}
	publishers.Wait()
}

// measure starts a node, and reports how long it takes to be in sync. It logs the leader's hint meanwhile.
func (c *volumeCluster) measure(b *testing.B, name string, n *harness.Node, start func()) {
	snapshots := func() int {
		log, _ := os.ReadFile(n.Log)
		return len(installedLine.FindAll(log, -1))
	}
	client := c.Leader().NewClient()
	defer client.Close()
	before, published, failed, began := snapshots(), c.published.Load(), c.failed.Load(), time.Now()
	start()
	var status wire.Cluster
	for logged := began; len(status.InSync) < 3; time.Sleep(250 * time.Millisecond) {
		status = wire.Cluster{}
		_ = json.Unmarshal(client.Do(b.Context(), http.MethodGet, "/v1/cluster", nil, nil).Body, &status)
		if time.Since(logged) > 20*time.Second {
			logged = time.Now()
			fmt.Fprintf(os.Stderr, "%s, %v: %s\n", name, time.Since(began).Round(time.Second), status.Hint)
			for _, v := range c.volumes {
				c.must(v.Trim(b.Context()))
			}
		}
		if !n.Alive() || time.Since(began) > 2*time.Hour {
			b.Fatalf("%s does not catch up: %s", n.ID, status.Hint)
		}
	}
	took := time.Since(began).Seconds()
	b.ReportMetric(took, name+"-s")
	b.ReportMetric(float64(snapshots()-before), name+"-snapshots")
	b.ReportMetric(float64(c.published.Load()-published)/took/(1<<20), name+"-published-MiB/s")
	b.ReportMetric(float64(c.failed.Load()-failed), name+"-failed-batches")
}

// BenchmarkCatchUp reboots a follower and then replaces it, while publishes go on. It
// needs root, and free space of six times -stored.
//
//	go test ./test/e2e -run '^$' -bench CatchUp -benchtime 1x -timeout 3h
func BenchmarkCatchUp(b *testing.B) {
	limits, stored := cloudvolume.Small, int64(*storedGiB*(1<<30))
	if *onGP3 {
		limits = cloudvolume.GP3
	}
	c := startOnVolumes(b, 4*stored+8<<30)
	c.publish("stored", "86400", rate.Inf, func() bool { return c.published.Load() < stored && c.failed.Load() < 100 })
	if c.published.Load() < stored {
		b.Fatal("the cluster does not take the messages")
	}
	c.WaitInSync(c.Zones()...)
	c.limit(limits, c.Nodes...)
	followers, leader := c.Followers()
	n := followers[0]

	var load sync.WaitGroup
	var done atomic.Bool
	defer load.Wait()
	defer done.Store(true)
	// Such batches are written only once, so the log grows as fast as that share allows. Headers and padding take the rest.
	perSecond := rate.Limit(0.9 * *loadShare * float64(limits.Bandwidth))
	load.Go(func() { c.publish("load", "60", perSecond, func() bool { return !done.Load() }) })

	n.Kill()
	before, err := c.volumes[leader.ID].Counters()
	c.must(err)
	time.Sleep(*downFor)
	after, err := c.volumes[leader.ID].Counters()
	c.must(err)
	b.ReportMetric(float64(after.WrittenBytes-before.WrittenBytes)/downFor.Seconds()/float64(limits.Bandwidth), "bandwidth-used")
	c.measure(b, "reboot", n, n.Start)

	n.Kill()
	n.Wipe()
	client := leader.NewClient()
	defer client.Close()
	if answer := client.Do(b.Context(), http.MethodPost, "/v1/cluster/members/"+n.ID+"/replace", nil, nil); answer.Outcome != harness.OK {
		b.Fatal(answer)
	}
	c.measure(b, "replacement", n, n.Start)
	b.ReportMetric(0, "ns/op")
}
