package workers

import (
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// expireLeases leases a group's next n messages, and lets those leases expire, as if their worker had died.
func (r *rig) expireLeases(n int) {
	r.Helper()
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{Max: n, Visibility: time.Second, Wait: patience})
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

// expectAlone returns the next call, during which the worker must hold no other message. Killed workers hold orphans.
func (r *rig) expectAlone(orphans int) *call {
	r.Helper()
	c := r.next()
	g, err := r.admin.Group(r.Context(), r.topic, group)
	r.must(err)
	if g.Inflight != 1+orphans {
		r.Fatalf("delivery %d of message %d runs while %d messages are leased", c.count, c.number(), g.Inflight)
	}
	return c
}

// After a crash, only the message that kills its worker again loses its last delivery.
func killingJob(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 2, "park": true})
	ids := []string{r.publish(0), r.publish(1), r.publish(2), r.publish(3)}
	r.expireLeases(len(ids))
	const culprit = 1
	many := settings{concurrency: 20} // a smaller response has only one message that is on its last delivery
	worker, orphans := r.startWorker(many), 0
	for range ids {
		if c := r.expectAlone(orphans); c.number() == culprit {
			worker.Kill()
			worker, orphans = r.startWorker(many), 1
		} else {
			c.succeed()
		}
	}
	for _, id := range slices.Delete(ids, culprit, culprit+1) {
		r.awaitState(id, "acknowledged")
	}
}

// suspectBesideJob starts a worker with a running job, and then offers it the fourth delivery of a message that has had
// two expired leases and a handoff.
func (r *rig) suspectBesideJob(s settings) (suspect string, running *call) {
	r.Helper()
	suspect = r.publish(0)
	r.expireLeases(1)
	r.expireLeases(1)
	response, err := r.admin.Receive(r.Context(), r.topic, group, api.ReceiveOptions{})
	r.must(err)
	held, err := response.All()
	r.must(err)
	r.startWorker(s)
	running = r.expect(r.publish(1), 1)
	r.must(r.admin.HandOff(r.Context(), r.topic, group, held[0].Receipt))
	return suspect, running
}

// A message with two expired leases waits for a running job. Afterwards the worker uses all its slots again.
func suspectWaits(r *rig) {
	r.setGroup(api.Settings{})
	suspect, running := r.suspectBesideJob(settings{concurrency: 3})
	r.awaitState(suspect, "leased")
	running.succeed()
	alone := r.expectAlone(0)
	if alone.id != suspect {
		r.Fatalf("message %d runs instead", alone.number())
	}
	r.publish(2)
	r.publish(3)
	alone.succeed()
	first, second := r.next(), r.next()
	first.succeed()
	second.succeed()
	r.awaitEmpty()
}

// A job that waits for its children outlasts the suspect's wait. The children run, and the suspect, which is on its
// last delivery, keeps that and its mark.
func suspectYields(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 3})
	suspect, parent := r.suspectBesideJob(settings{concurrency: 3, leaseSeconds: 3})
	for n := range 2 {
		harness.Until(r, patience, "the suspect's next delivery", func() error {
			timeline, err := r.admin.Timeline(r.Context(), r.topic, suspect, false)
			if err == nil && int(timeline.Groups[0].Deliveries) < 4+n {
				err = fmt.Errorf("%+v", timeline.Groups[0])
			}
			return err
		})
		id := r.publish(2 + n)
		child := r.next()
		if child.id != id {
			r.Fatalf("message %d runs beside the parent", child.number())
		}
		child.succeed()
	}
	parent.succeed()
	r.expectAlone(0).succeed()
	r.awaitState(suspect, "acknowledged")
	r.complete(r.publish(4), 1)
}
