package e2e

import (
	"cmp"
	"crypto/rand"
	"flag"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

var backupTo = flag.String("backup-to", "", "destination of BenchmarkBackupUnderLoad (default: a directory on the nodes' disk)")

// BenchmarkBackupUnderLoad backs up 5 GiB from a follower. It compares the publish latency
// during the backup with that before and after, and reports peak memory. Run it with -benchtime 1x.
func BenchmarkBackupUnderLoad(b *testing.B) {
	const messageBytes, totalBytes, fillers = 512 << 10, 5 << 30, 8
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

	// measure publishes 500 messages a second until done, and returns their p99 in ms and the source node's peak memory in MiB.
	measure := func(done <-chan time.Time) (p99, peak float64) {
		var mu sync.Mutex
		var latencies []time.Duration
		var publishes sync.WaitGroup
		body := make([]byte, 1024)
		for due := time.Now(); len(done) == 0; due = due.Add(2 * time.Millisecond) {
			time.Sleep(time.Until(due))
			publishes.Go(func() {
				if p := client.Publish(b.Context(), "load", body, nil); p.Outcome != harness.OK {
					b.Error(p.Answer)
				}
				mu.Lock()
				latencies = append(latencies, time.Since(due))
				sample := len(latencies)%1000 == 0
				mu.Unlock()
				if sample {
					resident := residentMiB(b, followers[0])
					mu.Lock()
					peak = max(peak, resident)
					mu.Unlock()
				}
			})
		}
		publishes.Wait()
		slices.Sort(latencies)
		return latencies[len(latencies)*99/100].Seconds() * 1000, peak
	}
	during := func(work func()) (p99, peak float64) {
		done := make(chan time.Time, 1)
		go func() {
			work()
			done <- time.Now()
		}()
		return measure(done)
	}
	idle := func() { time.Sleep(15 * time.Second) }

	for b.Loop() {
		during(idle) // the nodes finish the fill's background work
		before, idleMemory := during(idle)
		backup := exec.CommandContext(b.Context(), harness.Binary(b), "backup", "create", cmp.Or(*backupTo, b.TempDir()), "--server", followers[0].URL())
		start := time.Now()
		p99, memory := during(func() {
			if out, err := backup.CombinedOutput(); err != nil {
				b.Errorf("%v: %s", err, out)
			}
		})
		b.ReportMetric(time.Since(start).Seconds(), "backup-s")
		after, _ := during(idle)
		b.ReportMetric(before, "p99-before-ms")
		b.ReportMetric(p99, "p99-during-ms")
		b.ReportMetric(after, "p99-after-ms")
		b.ReportMetric(idleMemory, "node-before-MiB")
		b.ReportMetric(memory, "node-during-MiB")
		b.ReportMetric(float64(backup.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)/1024, "command-MiB")
	}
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
