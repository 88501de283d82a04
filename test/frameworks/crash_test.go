//go:build integration

package frameworks

import (
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

const (
	crashConcurrency = 8
	// idleAfter is the silence after which a ready worker is taken to have no jobs left.
	idleAfter = 4 * time.Second
)

// TestCrashes kills the leader, all nodes, and the leader again while jobs flow through a load balancer. Every accepted job
// must run, except those that the framework had popped without a record when a node died.
func TestCrashes(t *testing.T) {
	for _, f := range frameworks {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			c := harness.Start(t, harness.Options{})
			address := url(startBalancer(t, c), 0)
			d := startDrivers(t, f, address, address, crashConcurrency)
			d.crashing, d.workers = true, make([]*harness.Process, max(f.processes, 1))

			killLeader := func() {
				leader := c.Leader()
				leader.Kill()
				c.Leader()
				leader.Start()
			}
			killAll := func() {
				for _, n := range c.Nodes {
					n.Kill()
				}
				for _, n := range c.Nodes {
					n.Start()
				}
			}
			faults := []func(){killLeader, killAll, killLeader}

			// restartedAt is the number of distinct events when an idle worker was last restarted.
			restartedAt := -1
			idle := func() bool {
				d.superviseWorkers()
				if !d.ready || time.Since(d.lastEvent) < idleAfter {
					return false
				}
				if f.restart {
					again := restartedAt == len(d.events)
					restartedAt = len(d.events)
					d.killWorkers()
					d.superviseWorkers()
					return again
				}
				return true
			}
			jobs, added := harness.Scale(400, 10_000), 0
			addBatch := func(size int) (names []string) {
				for range size {
					added++
					names = append(names, strconv.Itoa(added))
				}
				d.add(names...)
				return names
			}
			batch := jobs / (len(faults) + 1)
			for _, fault := range faults {
				// The fault comes when both the worker and the producer are busy.
				first := addBatch(batch / 2)
				d.await("the worker to catch up", func() bool { idle(); return d.ran(first) > 0 })
				second := addBatch(batch - batch/2)
				d.await("jobs to flow", func() bool { idle(); return d.events["accepted "+second[0]] > 0 })
				fault()
				c.WaitInSync(c.Zones()...)
			}
			last := addBatch(jobs - added)

			var missing []string
			allowed := len(faults) * f.fetchers
			d.await("every job", func() bool {
				finished := idle()
				if d.events["accepted "+last[len(last)-1]] == 0 || d.ran(last[len(last)-1:]) == 0 {
					return false
				}
				missing = missing[:0]
				for i := 1; i <= added; i++ {
					if name := strconv.Itoa(i); d.events["ran "+name] == 0 {
						missing = append(missing, name)
					}
				}
				return len(missing) == 0 || finished && f.fetchers > 0
			})
			twice := 0
			for i := range added {
				twice += min(max(d.events["ran "+strconv.Itoa(i+1)]-1, 0), 1)
			}
			t.Logf("%d jobs accepted, %d lost %v, %d ran more than once, %d worker restarts", added, len(missing), missing, twice, d.starts-len(d.workers))
			if len(missing) > allowed {
				t.Errorf("the framework accounts for at most %d lost jobs", allowed)
			}
			d.killWorkers()
			killGroup(d.producer)
			c.EqualHashes()
		})
	}
}

// ran returns how many of the jobs have run.
func (d *drivers) ran(names []string) (n int) {
	for _, name := range names {
		n += min(d.events["ran "+name], 1)
	}
	return n
}
