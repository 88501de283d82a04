package workers

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// expireLeases leases a group's next n messages, and lets those leases expire, as if their worker had died.
func (r *rig) expireLeases(n int) {
	r.Helper()
	// A smaller response has only one message that is on its last delivery.
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{Max: 20, Visibility: time.Second, Wait: patience})
	r.must(err)
	messages, err := response.All()
	r.must(err)
	if len(messages) != n {
		r.Fatalf("received %d messages, want %d", len(messages), n)
	}
	for _, m := range messages {
		r.awaitState(m.ID, "ready")
	}
}

// hold leases the group's next message, and returns the function that hands it off.
func (r *rig) hold() (handOff func()) {
	r.Helper()
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{Visibility: time.Hour})
	r.must(err)
	held, err := response.All()
	r.must(err)
	return func() { r.must(r.admin.HandOff(r.Context(), r.topic, group, held[0].Receipt)) }
}

// awaitDeliveries waits until a message has had so many deliveries, handoffs included.
func (r *rig) awaitDeliveries(id string, n int) {
	r.Helper()
	harness.Until(r, patience, "the next delivery", func() error {
		timeline, err := r.admin.Timeline(r.Context(), r.topic, id, false)
		if err == nil && int(timeline.Groups[0].Deliveries) < n {
			err = fmt.Errorf("%+v", timeline.Groups[0])
		}
		return err
	})
}

// A worker runs one suspect beside its other jobs. Another, which is on its last delivery, keeps that while it waits.
func oneSuspect(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 3})
	ids := []string{r.publish(0), r.publish(1)}
	r.expireLeases(len(ids))
	r.expireLeases(len(ids))
	handOff := r.hold()
	r.startWorker(settings{concurrency: 4})
	first := r.next()
	other := r.expect(r.publish(2), 1)
	handOff()
	second := ids[1-slices.Index(ids, first.id)]
	r.awaitDeliveries(second, 5)
	r.complete(r.publish(3), 1)
	first.succeed()
	r.complete(second, 3)
	other.succeed()
	r.awaitEmpty()
}

// A suspect kills its worker, which has received another but not yet handed it back. Only the first loses its last delivery.
func killingJob(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 2})
	ids := []string{r.publish(0), r.publish(1)}
	r.expireLeases(len(ids))
	handOff, direct, handingBack := r.hold(), r.urls, make(chan struct{}, 100)
	r.intercept(func(q *request) {
		if q.Header.Get(wire.HeaderHandoff) == "" {
			q.forward()
			return
		}
		handingBack <- struct{}{}
		<-q.Context().Done()
	})
	worker := r.startWorker(settings{concurrency: 3, leaseSeconds: 3})
	culprit := r.next().id
	handOff()
	await(r, "the other suspect's handoff", handingBack)
	worker.Kill()
	r.awaitState(culprit, "parked")
	healthy := ids[1-slices.Index(ids, culprit)]
	r.urls = direct
	r.startWorker(settings{})
	r.next().succeed()
	r.awaitState(healthy, "acknowledged")
}

// After one crash, the job at fault may be no suspect yet. It does not run beside one that is on its last delivery.
func lastDelivery(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 3})
	last := r.publish(0)
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{})
	r.must(err)
	failed, err := response.All()
	r.must(err)
	r.must(r.admin.Release(r.Context(), r.topic, group, failed[0].Receipt, 0, "an earlier failure"))
	r.expireLeases(1)
	releaseLast := r.hold()
	poison := r.publish(1)
	r.expireLeases(1)
	r.startWorker(settings{concurrency: 3})
	running := r.expect(poison, 2)
	releaseLast()
	r.awaitDeliveries(last, 5)
	r.complete(r.publish(2), 1)
	running.succeed()
	r.complete(last, 3)
}

// A message whose leases have expired five times becomes a dead letter without another run.
func provenCulprit(r *rig) {
	r.setGroup(api.Settings{})
	id := r.publish(0)
	for range limits.ExpiredLeasesMax - 1 {
		r.expireLeases(1)
	}
	worker := r.startWorker(settings{leaseSeconds: 2})
	r.expect(id, limits.ExpiredLeasesMax)
	worker.Kill()
	r.startWorker(settings{})
	if got := r.awaitState(id, "parked").LastError; !strings.Contains(got, "its worker ended each time") {
		r.Errorf("the error is %q", got)
	}
	r.complete(r.publish(1), 1)
}

// lastChanceBesideAJob lets a worker run one job, and then receive a message that one more expired lease would make a
// dead letter. It returns that message's ID and the job.
func (r *rig) lastChanceBesideAJob(leaseSeconds int) (id string, running *call) {
	r.setGroup(api.Settings{})
	id = r.publish(0)
	for range limits.ExpiredLeasesMax - 1 {
		r.expireLeases(1)
	}
	handOff := r.hold()
	r.startWorker(settings{concurrency: 4, leaseSeconds: leaseSeconds})
	running = r.expect(r.publish(1), 1)
	handOff()
	return id, running
}

// observe returns the requests of some kinds, as they arrive.
func (r *rig) observe(ops ...operation) <-chan *request {
	seen := make(chan *request, 1000)
	r.intercept(func(q *request) {
		if slices.Contains(ops, q.op) {
			seen <- q
		}
		q.forward()
	})
	return seen
}

// A message that runs alone waits for the running job. Until then its lease is not renewed, so a crash would not count against it.
func aloneAfterRunningJob(r *rig) {
	requests := r.observe(opRenew, opAcknowledge)
	id, running := r.lastChanceBesideAJob(600)
	renewal := await(r, "the running job's renewal", requests)
	running.succeed()
	r.awaitState(running.id, "acknowledged")
	r.complete(id, limits.ExpiredLeasesMax)
	var acknowledged []string
	for len(acknowledged) < 2 {
		if q := await(r, "an acknowledgement", requests); q.op == opAcknowledge {
			acknowledged = append(acknowledged, q.receipt)
		}
	}
	named := renewal.URL.Path + string(renewal.body)
	if !strings.Contains(named, acknowledged[0]) || strings.Contains(named, acknowledged[1]) {
		r.Errorf("the first renewal is %s, want only that of the running job, %s", named, acknowledged[0])
	}
}

// It does not wait for the end of a long job. No new job starts beside it, and the worker does not keep receiving any.
func aloneWithoutNewJobs(r *rig) {
	renewals := r.observe(opRenew)
	id, running := r.lastChanceBesideAJob(6)
	alone := r.expect(id, limits.ExpiredLeasesMax)
	running.succeed()
	r.awaitState(running.id, "acknowledged")
	next := r.publish(2)
	for range len(renewals) + 2 {
		await(r, "a renewal", renewals)
	}
	if len(r.handler.calls) > 0 {
		r.Fatal("a new job has started beside the message that runs alone")
	}
	if n := r.awaitState(next, "ready").Deliveries; n > 2 {
		r.Errorf("the new job was received %d times, by more than the polls in flight", n)
	}
	alone.succeed()
	r.complete(next, 1)
}
