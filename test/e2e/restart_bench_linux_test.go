//go:build !portable

package e2e

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

var restartGiB = flag.Float64("restart-gib", 1, "size of each node's state in BenchmarkRestart, in GiB")

// BenchmarkRestart kills all three nodes and measures the time from starting them until all are ready and a publish is
// acknowledged. Each kill follows a burst of publishes, so that there is log to replay. Run it with -benchtime 5x.
func BenchmarkRestart(b *testing.B) {
	const burstBytes, logBytes, reserveBytes = 96 << 20, 768 << 20, 1 << 30
	size := int64(*restartGiB * (1 << 30))
	needSpace(b, os.TempDir(), 3*(size+logBytes)+reserveBytes)
	c := harness.Start(b, harness.Options{})
	publishBytes(b, c, size-burstBytes)
	var took []time.Duration
	for b.Loop() {
		publishBytes(b, c, burstBytes)
		took = append(took, restartAll(b, c))
	}
	slices.Sort(took)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(took[len(took)/2].Seconds(), "median-s")
	b.ReportMetric(took[len(took)-1].Seconds(), "max-s")
}

func needSpace(b *testing.B, dir string, bytes int64) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		b.Fatal(err)
	}
	if free := int64(fs.Bavail) * fs.Bsize; free < bytes {
		b.Skipf("needs %d MiB of disk space; %d MiB are free", bytes>>20, free>>20)
	}
}

// publishBytes publishes about so many bytes in messages of 256 KiB.
func publishBytes(b *testing.B, c *harness.Cluster, bytes int64) {
	const messageBytes, publishers = 256 << 10, 8
	c.WaitInSync(c.Zones()...)
	client := c.Leader().NewClient()
	defer client.Close()
	var all sync.WaitGroup
	for range publishers {
		all.Go(func() {
			body := make([]byte, messageBytes)
			rand.Read(body)
			for range bytes / messageBytes / publishers {
				if err := harness.Poll(time.Minute, func() error { return publishOnce(b, client, body) }); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	if b.Failed() {
		b.FailNow()
	}
}

func publishOnce(b *testing.B, client *harness.Client, body []byte) error {
	if p := client.Publish(b.Context(), "filler", body, nil); p.Outcome != harness.OK {
		return fmt.Errorf("publishing: %s", p.Answer)
	}
	return nil
}

func restartAll(b *testing.B, c *harness.Cluster) time.Duration {
	for _, n := range c.Nodes {
		n.Kill()
	}
	start := time.Now()
	for _, n := range c.Nodes {
		n.Start()
	}
	for _, n := range c.Nodes {
		n.WaitReady()
	}
	client := c.Nodes[0].NewClient()
	defer client.Close()
	harness.Until(b, time.Minute, "a publish", func() error { return publishOnce(b, client, []byte("x")) })
	return time.Since(start)
}
