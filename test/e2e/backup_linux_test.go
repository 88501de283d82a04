//go:build !portable

package e2e

import (
	"cmp"
	"context"
	"crypto/rand"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

var (
	backupTo       = flag.String("backup-to", "", "destination of BenchmarkBackupUnderLoad (default: a directory on the nodes' disk)")
	backupMiB      = flag.Int("backup-mib", 5<<10, "data that BenchmarkBackupUnderLoad backs up")
	backupBaseline = flag.Duration("backup-baseline", time.Minute, "how long BenchmarkBackupUnderLoad measures before the backup")
)

// BenchmarkBackupUnderLoad backs up a follower. It compares the publish latency during the backup with that before, and reports peak
// memory. Run it with -benchtime 1x.
func BenchmarkBackupUnderLoad(b *testing.B) {
	const messageBytes, fillers = 512 << 10, 8
	totalBytes := *backupMiB << 20
	c := harness.Start(b, harness.Options{})
	followers, leader := c.Followers()
	client := leader.NewClient()
	defer client.Close()
	var fill sync.WaitGroup
	for range fillers {
		fill.Go(func() {
			body := make([]byte, messageBytes)
			rand.Read(body)
			for sent := 0; sent < totalBytes/messageBytes/fillers; {
				rand.Read(body[:16])
				if client.Publish(b.Context(), "filler", body, nil).Outcome == harness.OK {
					sent++
				}
			}
		})
	}
	fill.Wait()
	c.WaitInSync(c.Zones()...)

	// measure publishes 500 messages a second during work. It reports their p99, the source node's peak memory, and the p99 of
	// 50 fsyncs a second of an unrelated file, which shows how much of the latency is the disk's.
	probe, err := os.Create(filepath.Join(b.TempDir(), "probe"))
	if err != nil {
		b.Fatal(err)
	}
	defer probe.Close()
	measure := func(phase string, work func()) {
		ctx, stop := context.WithCancel(b.Context())
		var load sync.WaitGroup
		var publish, fsync, peak float64
		body := make([]byte, 1024)
		load.Go(func() {
			publish = p99AtRate(ctx, 500, func() {
				if p := client.Publish(b.Context(), "load", body, nil); p.Outcome != harness.OK {
					b.Error(p.Answer)
				}
			})
		})
		load.Go(func() {
			fsync = p99AtRate(ctx, 50, func() {
				if _, err := probe.WriteAt(body, 0); err != nil || probe.Sync() != nil {
					b.Error("cannot write the probe file", err)
				}
			})
		})
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(2 * time.Second) {
				peak = max(peak, residentMiB(b, followers[0]))
			}
		})
		work()
		stop()
		load.Wait()
		b.ReportMetric(publish, phase+"-publish-p99-ms")
		b.ReportMetric(fsync, phase+"-fsync-p99-ms")
		b.ReportMetric(peak, phase+"-node-MiB")
	}

	for b.Loop() {
		measure("settling", func() { time.Sleep(*backupBaseline / 2) })
		measure("before", func() { time.Sleep(*backupBaseline) })
		backup := exec.CommandContext(b.Context(), harness.Binary(b), "backup", "create", "--allow-plaintext", cmp.Or(*backupTo, b.TempDir()), "--server", followers[0].URL())
		start := time.Now()
		measure("during", func() {
			if out, err := backup.CombinedOutput(); err != nil {
				b.Errorf("%v: %s", err, out)
			}
		})
		b.ReportMetric(time.Since(start).Seconds(), "backup-s")
		b.ReportMetric(float64(backup.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)/1024, "command-MiB")
	}
}

// p99AtRate starts call perSecond times a second until ctx ends, and returns the p99 in ms, counted from when each call was due.
func p99AtRate(ctx context.Context, perSecond int, call func()) float64 {
	var mu sync.Mutex
	var latencies []time.Duration
	var calls sync.WaitGroup
	for due := time.Now(); ctx.Err() == nil; due = due.Add(time.Second / time.Duration(perSecond)) {
		time.Sleep(time.Until(due))
		calls.Go(func() {
			call()
			mu.Lock()
			defer mu.Unlock()
			latencies = append(latencies, time.Since(due))
		})
	}
	calls.Wait()
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100].Seconds() * 1000
}

var residentBytes = regexp.MustCompile(`\nprocess_resident_memory_bytes (\S+)`)

func residentMiB(b *testing.B, n *harness.Node) float64 {
	text, err := n.Metrics()
	m := residentBytes.FindStringSubmatch(text)
	if m == nil {
		b.Errorf("no resident memory in the metrics: %v", err)
		return 0
	}
	bytes, _ := strconv.ParseFloat(m[1], 64)
	return bytes / (1 << 20)
}
