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

// TestCrashes kills the leader, all nodes, and the leader again while jobs flow through a load balancer. With a framework that
// moves jobs atomically, every accepted job must run. With one that pops them, every accepted job must reach a worker, except one for
// each pop without a reply. The verdict does not depend on timing.
func TestCrashes(t *testing.T) {
	for _, f := range frameworks {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			c := harness.Start(t, harness.Options{})
			b := startBalancer(t, c, f.jobName)
			address := url(b.address, 0)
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
				d.await("the worker to catch up", func() bool { idle(); return len(d.jobsRun(first, 1)) > 0 })
				second := addBatch(batch - batch/2)
				d.await("jobs to flow", func() bool { idle(); return d.events["accepted "+second[0]] > 0 })
				fault()
				c.WaitInSync(c.Zones()...)
			}
			addBatch(jobs - len(added))

			d.await("every job", func() bool {
				finished := idle()
				return d.events["accepted "+added[jobs-1]] > 0 &&
					(len(d.jobsRun(added, 1)) == jobs || finished && f.queue != "" && ask(b.address, "LLEN", f.queue) == "0")
			})
			ran := d.jobsRun(added, 1)
			t.Logf("%d jobs accepted, %d did not run, %d ran more than once, %d worker restarts", jobs, jobs-len(ran), len(d.jobsRun(added, 2)), d.starts-len(d.workers))
			if f.queue != "" {
				checkPops(t, b, added, ran)
			}
			d.killWorkers()
			killGroup(d.producer)
			c.EqualHashes()
		})
	}
}

// checkPops checks that unanswered pops account for the accepted jobs that have reached no worker. The queue is empty.
func checkPops(t *testing.T, b *balancer, accepted, ran []string) {
	// In this order, a reply that arrives in between counts as unanswered.
	unanswered, failed := b.unanswered()
	undelivered := b.undelivered(accepted)
	t.Logf("%d jobs reached no worker; %d pops had no reply and %d an error", undelivered, unanswered-failed, failed)
	if undelivered > unanswered {
		t.Errorf("the cluster has lost at least %d jobs", undelivered-unanswered)
	}
	if n := b.undelivered(ran); n > 0 {
		t.Errorf("the balancer has missed %d jobs that ran", n)
	}
}

// jobsRun returns those of the jobs that have run at least the given number of times.
func (d *drivers) jobsRun(names []string, times int) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return d.events["ran "+name] < times })
}
