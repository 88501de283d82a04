//go:build integration

package frameworks

import (
	"slices"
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

// TestCrashes kills the leader, all nodes, and the leader again while jobs flow. Every accepted job must run. A framework that pops its
// jobs is set up as in the manual, with Sentinel and held pops. The others need neither, and go through a load balancer.
//
//tier:processes BullMQ
func TestCrashes(t *testing.T) {
	for _, f := range slices.Concat(frameworks, []framework{huey, djangoRQ, redisson}) {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			var c *harness.Cluster
			var env []string
			if f.pops {
				c = harness.Start(t, harness.Options{Args: []string{"--valkey-acl", manualUsers(t)}})
				env = sentinelEnv(c.Nodes[0].Valkey, c.Nodes[1].Valkey, c.Nodes[2].Valkey)
				holdPops(t, c)
			} else {
				c = harness.Start(t, harness.Options{})
			}
			address := url(startBalancer(t, c), 0)
			d := startDrivers(t, f, address, address, crashConcurrency, env...)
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

			supervise := func() {
				if f.restart && d.ready && time.Since(d.lastEvent) >= idleAfter {
					d.killWorkers()
				}
				d.superviseWorkers()
			}
			jobs := harness.Scale(200, 10_000)
			var added []string
			addBatch := func(size int) []string {
				for range size {
					added = append(added, strconv.Itoa(len(added)+1))
				}
				names := added[len(added)-size:]
				d.add(names...)
				return names
			}
			batch := jobs / (len(faults) + 1)
			for _, fault := range faults {
				// The fault comes when both the worker and the producer are busy.
				first := addBatch(batch / 2)
				d.await("the worker to catch up", func() bool { supervise(); return len(d.jobsRun(first, 1)) > 0 })
				second := addBatch(batch - batch/2)
				d.await("jobs to flow", func() bool { supervise(); return d.events["accepted "+second[0]] > 0 })
				fault()
				c.WaitInSync(c.Zones()...)
			}
			addBatch(jobs - len(added))

			d.await("every job", func() bool {
				supervise()
				return d.events["accepted "+added[jobs-1]] > 0 && len(d.jobsRun(added, 1)) == jobs
			})
			t.Logf("%d jobs ran, %d more than once, %d worker restarts", jobs, len(d.jobsRun(added, 2)), d.starts-len(d.workers))
			d.killWorkers()
			killGroup(d.producer)
			c.EqualHashes()
		})
	}
}

// jobsRun returns those of the jobs that have run at least the given number of times.
func (d *drivers) jobsRun(names []string, times int) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return d.events["ran "+name] < times })
}
