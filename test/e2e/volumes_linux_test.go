//go:build !portable

package e2e

import (
	"context"
	"crypto/rand"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/testing/cloudvolume"
	"tercet.dev/tercet/test/harness"
)

// volumeCluster is three nodes, each with an emulated volume and 1 GiB of memory, which includes its page cache.
type volumeCluster struct {
	*harness.Cluster
	volumes map[string]*cloudvolume.Volume
	// published counts bytes, and failed batches.
	published, failed atomic.Int64
}

// startOnVolumes starts a cluster whose volumes have no limits yet.
func startOnVolumes(tb testing.TB, size int64) *volumeCluster {
	if err := cloudvolume.Available(); err != nil {
		tb.Skip(err)
	}
	c := &volumeCluster{volumes: map[string]*cloudvolume.Volume{}}
	dir, memory := tb.TempDir(), map[string]*harness.Cgroup{}
	for _, id := range []string{"n1", "n2", "n3"} {
		v, err := cloudvolume.Mount(tb.Context(), filepath.Join(dir, id), cloudvolume.Options{Size: size})
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(func() {
			if err := v.Close(); err != nil {
				tb.Error(err)
			}
		})
		c.volumes[id], memory[id] = v, harness.MemoryCgroup(tb, 1<<30)
	}
	c.Cluster = harness.Start(tb, harness.Options{Wrap: func(id string) []string { return memory[id].Wrap() },
		DataDir: func(id string) string { return filepath.Join(c.volumes[id].Dir, "data") }})
	return c
}

func (c *volumeCluster) must(err error) {
	c.TB.Helper()
	if err != nil {
		c.TB.Fatal(err)
	}
}

func (c *volumeCluster) limit(l cloudvolume.Limits, nodes ...*harness.Node) {
	for _, n := range nodes {
		c.must(c.volumes[n.ID].Set(l))
	}
}

// awaitOut waits until a node alone is out of the in-sync set.
func (c *volumeCluster) awaitOut(n *harness.Node) {
	c.WaitInSync(slices.DeleteFunc(c.Zones(), func(zone string) bool { return zone == n.Zone })...)
}

// callers runs that many clients of a node, each of which calls step until stop is called or the test ends.
func callers(tb testing.TB, n *harness.Node, count int, step func(context.Context, *harness.Client)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for range count {
		running.Go(func() {
			client := n.NewClient()
			defer client.Close()
			for ctx.Err() == nil {
				step(ctx, client)
			}
		})
	}
	stop = func() { cancel(); running.Wait() }
	tb.Cleanup(stop)
	return stop
}

// latencies are those of publishes, in ascending order.
type latencies struct {
	took   []time.Duration
	failed int
}

func (l latencies) quantile(q float64) time.Duration { return l.took[int(q*float64(len(l.took)-1))] }

// timedPublishers runs publishers of batches, each with a pause between its calls, until stop is called.
func timedPublishers(tb testing.TB, n *harness.Node, count int, bodies [][]byte, pause time.Duration) (stop func() latencies) {
	return timedCallers(tb, n, count, pause, func(ctx context.Context, client *harness.Client) bool {
		_, answer := client.Batch(ctx, "timed", bodies, nil)
		return answer.Outcome == harness.OK
	})
}

// timedCallers is timedPublishers for any call, which reports its success.
func timedCallers(tb testing.TB, n *harness.Node, count int, pause time.Duration, call func(context.Context, *harness.Client) bool) (stop func() latencies) {
	var mu sync.Mutex
	var l latencies
	end := callers(tb, n, count, func(ctx context.Context, client *harness.Client) {
		began := time.Now()
		ok := call(context.WithoutCancel(ctx), client)
		mu.Lock()
		l.took = append(l.took, time.Since(began))
		if !ok {
			l.failed++
		}
		mu.Unlock()
		syncutil.Sleep(ctx, pause)
	})
	return func() latencies {
		end()
		slices.Sort(l.took)
		return l
	}
}

func randomBodies(count, size int) [][]byte {
	bodies := make([][]byte, count)
	for i := range bodies {
		bodies[i] = make([]byte, size)
		_, _ = rand.Read(bodies[i])
	}
	return bodies
}

// health is what a node has reported of its cluster over some time.
type health struct {
	samples, degraded int
	elections         uint64
}

// watchHealth samples the cluster's status at a node until stop is called.
func watchHealth(tb testing.TB, n *harness.Node) (stop func() health) {
	var h health
	var first uint64
	end := callers(tb, n, 1, func(ctx context.Context, _ *harness.Client) {
		if s, err := n.Cluster(); err == nil {
			h.samples++
			if h.samples == 1 {
				first = s.Term
			}
			h.elections = s.Term - first
			if len(s.InSync) < 3 {
				h.degraded++
			}
		}
		syncutil.Sleep(ctx, 250*time.Millisecond)
	})
	return func() health { end(); return h }
}
