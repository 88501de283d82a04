//go:build integration && !portable

package frameworks

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// TestWorkersDrainAFullDisk fills the disk under a running worker that has a backlog. The worker must finish every job.
func TestWorkersDrainAFullDisk(t *testing.T) {
	for _, f := range frameworks {
		if f.name == "RQ" { // Its worker exits when a plain HSET is refused; see docs/operating.md.
			continue
		}
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			disk := harness.MountSmall(t, 256<<20)
			c := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--wal-segment-size", "8MiB", "--disk-reserve", "128MiB"},
				DataDir: func(string) string { return filepath.Join(disk.Dir, "data") }})
			address := c.Nodes[0].Valkey
			d := startDrivers(t, f, url(address, 0), url(address, 0), 2)
			d.superviseWorkers()
			d.add("plain")
			d.await("the first job", func() bool { return d.events["ran plain"] > 0 })
			signal := func(s syscall.Signal) {
				if err := syscall.Kill(-d.workers[0].PID, s); err != nil {
					t.Fatal(err)
				}
			}
			signal(syscall.SIGSTOP)
			var jobs []string
			for i := range 20 {
				jobs = append(jobs, strconv.Itoa(i))
			}
			d.add(jobs...)
			d.await("the backlog", func() bool { return d.events["accepted 19"] > 0 })
			disk.Fill(100 << 20)
			harness.Until(t, 20*time.Second, "writes to be refused", func() error {
				if reply := ask(address, "SET", "probe", "x"); !strings.Contains(reply, "OOM") {
					return fmt.Errorf("SET: %q", reply)
				}
				return nil
			})
			signal(syscall.SIGCONT)
			d.await("the backlog to drain", func() bool { return len(d.jobsRun(jobs, 1)) == len(jobs) })
		})
	}
}
