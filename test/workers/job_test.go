package workers

import (
	"time"

	"tercet.dev/tercet/server/api"
)

// cancelledJob has a lease that outlasts the test, so only a renewal can tell the worker, and only its result can free the key.
func cancelledJob(r *rig) {
	r.setGroup(api.Settings{"ordered": true})
	first := r.publishMessage(api.Message{Body: []byte(payload(0)), Header: api.WithKey(nil, "k")})
	second := r.publishMessage(api.Message{Body: []byte(payload(1)), Header: api.WithKey(nil, "k")})
	r.startWorker(settings{concurrency: 2})
	running := r.expect(first, 1)
	r.must(r.admin.CancelJob(r.Context(), r.topic, group, first))
	await(r, "the handler's cancellation", running.ended)
	r.complete(second, 1)
	if g := r.awaitEmpty(); g.Cancelled != 1 || g.Acknowledged != 1 || g.Lost != 0 || g.Parked != 0 {
		r.Errorf("%+v", g)
	}
}

func snoozedJob(r *rig) {
	r.setGroup(api.Settings{"maxDeliveries": 1})
	id := r.publish(0)
	r.startWorker(settings{})
	for range 2 {
		r.next().fail("snooze")
	}
	last := r.next()
	if last.count != 1 {
		r.Errorf("after two snoozes the handler sees delivery %d", last.count)
	}
	if g := r.awaitState(id, "leased"); g.LastError != "" {
		r.Errorf("a snooze has recorded an error: %+v", g)
	}
	last.succeed()
	r.awaitState(id, "acknowledged")
}

// redrivenJob has failed so often that its next delay would be the longest.
func redrivenJob(r *rig) {
	const deliveries = 12
	r.setGroup(api.Settings{"maxDeliveries": deliveries})
	id := r.publish(0)
	for range deliveries {
		m, err := r.admin.ReceiveID(r.Context(), r.topic, group, id, api.ReceiveOptions{Visibility: time.Minute})
		r.must(err)
		r.must(r.admin.Release(r.Context(), r.topic, group, m.Receipt, 0, "no"))
	}
	r.must(r.admin.RetryJob(r.Context(), r.topic, group, id))
	r.startWorker(settings{})
	r.expect(id, deliveries+1).fail("once more")
	r.complete(id, deliveries+2)
}
