//go:build integration && !portable

package frameworks

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// TestCeleryThroughPartitions cuts off the leader while workers drain a queue. A worker that cannot record its job in unacked drops it.
func TestCeleryThroughPartitions(t *testing.T) {
	f := startFailover(t, false)
	celery := frameworks[slices.IndexFunc(frameworks, func(f framework) bool { return f.name == "Celery" })]
	f.start([]framework{celery}, f.Leader(), false, "")
	d := f.clients[0].drivers
	d.workers = make([]*harness.Process, 3)
	var jobs []string
	for range harness.Scale(3, 12) {
		f.WaitInSync(f.Zones()...)
		leader, first := f.Leader(), len(jobs)
		for range 400 {
			jobs = append(jobs, strconv.Itoa(len(jobs)))
		}
		d.add(jobs[first:]...)
		d.await("jobs to flow", func() bool { d.superviseWorkers(); return len(d.jobsRun(jobs[first:], 1)) > 100 })
		f.network.Partition(func(a, _ *harness.Node) bool { return a == leader })
		time.Sleep(5 * time.Second) // the length of the fault
		f.network.Partition(nil)
	}
	d.await("every job", func() bool {
		if d.ready && time.Since(d.lastEvent) >= 3*idleAfter { // a new worker restores the jobs in unacked
			d.killWorkers()
		}
		d.superviseWorkers()
		return len(d.jobsRun(jobs, 1)) == len(jobs)
	})
	t.Logf("%d jobs ran, %d more than once", len(jobs), len(d.jobsRun(jobs, 2)))
}
