package workers

import (
	"fmt"
	"slices"
	"syscall"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

const backlog = 1000

// blockWithBuffer lets a worker with one slot run quick jobs, until one of them has the next in the buffer. It returns
// that running job, the next one's ID, and the number of jobs that have started.
func (r *rig) blockWithBuffer(s settings) (worker *harness.Process, running *call, next string, started int) {
	if r.noBuffer {
		r.Skip("it does not receive ahead")
	}
	ids := make([]string, backlog)
	for n := range ids {
		ids[n] = r.publish(n)
	}
	worker = r.startWorker(s)
	for started = 1; started < backlog; started++ {
		running = r.next()
		next = ids[min(running.number()+1, backlog-1)]
		if started%20 == 0 && r.awaitState(next, "ready", "leased", "acknowledged").State == "leased" {
			return worker, running, next, started
		}
		running.succeed()
	}
	r.Fatal("the worker has never received ahead")
	return
}

// expectFirstDelivery checks that another consumer gets a message before the backlog, and as if it were new.
func (r *rig) expectFirstDelivery(id string) {
	harness.Until(r, patience, "the buffer's return", func() error {
		g, err := r.admin.Group(r.Context(), r.topic, group)
		if err == nil && g.Inflight > 1 {
			err = fmt.Errorf("%d messages are leased", g.Inflight)
		}
		return err
	})
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{Max: 10})
	r.must(err)
	got, err := response.All()
	if !slices.ContainsFunc(got, func(d *api.Delivery) bool { return d.ID == id && d.Count == 1 }) {
		r.Errorf("another consumer got %d messages and %v, but not the first delivery of the buffered one", len(got), err)
	}
}

func bufferBehindSlowJob(r *rig) {
	_, running, next, _ := r.blockWithBuffer(settings{})
	r.expectFirstDelivery(next)
	running.succeed()
}

func bufferAtStop(r *rig) {
	worker, running, next, _ := r.blockWithBuffer(settings{})
	r.must(worker.Signal(syscall.SIGTERM))
	r.expectFirstDelivery(next)
	running.succeed()
	r.awaitCleanExit(worker)
}

func cancelledInBuffer(r *rig) {
	_, running, next, started := r.blockWithBuffer(settings{})
	r.must(r.admin.CancelJob(r.Context(), r.topic, group, next))
	running.succeed()
	for range backlog - started - 1 {
		c := r.next()
		if c.id == next {
			r.Fatal("the cancelled job has started")
		}
		c.succeed()
	}
	r.awaitEmpty()
}

func killedWithBuffer(r *rig) {
	worker, _, next, _ := r.blockWithBuffer(settings{leaseSeconds: 4})
	worker.Kill()
	r.startWorker(settings{})
	c := r.next()
	for ; c.id != next; c = r.next() {
		c.succeed()
	}
	if c.count != 2 {
		r.Errorf("the buffered message came as delivery %d, want 2", c.count)
	}
	c.succeed()
}
