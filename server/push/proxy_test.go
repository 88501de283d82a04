package push

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

func TestProxyResponseLeavesARunningHandlerItsLease(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	extend := func(p *pushed) { r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":601}`) }
	receive := func(p *pushed) {
		if _, code := r.receiveID(p.topic(), "g", p.id()); code != errs.OK {
			t.Fatal(code)
		}
	}
	idle := func(*pushed) {}
	type scenario struct {
		inline  int64
		handler func(*pushed)
		status  int
		header  []string
		leased  int
		failed  uint64
	}
	scenarios := []scenario{
		{10, r.ack, 502, nil, 0, 0},
		{10, idle, 503, nil, 0, 1},
		{0, idle, 524, nil, 0, 1},
		{10, extend, 500, nil, 0, 1},
		{10, extend, 525, nil, 0, 1},
		{10, extend, 503, []string{"Retry-After", "0"}, 0, 1},
		{10, extend, 502, []string{"Retry-After", "60"}, 1, 0},
		{0, receive, 504, []string{"Retry-After", "120"}, 1, 0},
		{10, extend, 520, []string{"Retry-After", "60"}, 1, 0},
		{0, receive, 524, []string{"Retry-After", "120"}, 1, 0},
		{10, idle, 524, []string{"Retry-After", "120"}, 0, 1},
		{10, extend, 524, []string{errorHeader, "boom"}, 0, 1},
		{10, extend, 505, nil, 0, 1},
		{0, receive, 503, []string{errorHeader, "boom"}, 0, 1},
	}
	for _, status := range []int{502, 503, 504, 520, 521, 522, 523, 524} {
		scenarios = append(scenarios, scenario{10, extend, status, nil, 1, 0}, scenario{0, receive, status, nil, 1, 0})
	}
	for i, c := range scenarios {
		topic := fmt.Sprint("t", i)
		s := r.create(wire.Subscription{Topic: topic, ConsumerGroup: "g", URL: app.URL, InlineBytesMax: &c.inline, LeaseSeconds: new(int64(600))})
		r.publish(topic, "m")
		p := app.next()
		c.handler(p)
		p.reply(c.status, c.header...)
		r.settled()
		state, leased := r.d.runnerOf(s.ID).ep.snapshot(), r.group(topic, "g").Inflight
		if leased != c.leased || state.failed != c.failed || c.failed == 0 && state.limit < startLimit {
			t.Errorf("scenario %d, HTTP %d: %d leased, %d failed, limit %d", i, c.status, leased, state.failed, state.limit)
		}
	}
}

func TestOverloadAfterAReleaseCounts(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1))})
	r.publish("t", "m")
	p := app.next()
	r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":0}`)
	p.reply(503)
	r.settled()
	if state := r.d.runnerOf(s.ID).ep.snapshot(); state.failed != 1 || state.limit >= startLimit {
		t.Errorf("%d failed, limit %d", state.failed, state.limit)
	}
}

func TestCrashOrHangBehindAProxy(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: new(int64(1))})
	r.publish("t", "m")
	crashed := app.next()
	r.lease(crashed, http.MethodPatch, `{"visibilityTimeoutSeconds":300}`)
	crashed.reply(502)
	r.settled()
	r.advanceAndWait(4*time.Minute, time.Second)
	app.none()
	r.advance(61 * time.Second)

	// The lease of a later delivery does not excuse a request that hung.
	hung := app.next()
	r.advance(61 * time.Second)
	last := app.next()
	hung.reply(524)
	if state := r.state(s.ID, func(s *wire.SubscriptionState) bool { return s.Requests == 2 }); state.Failed != 1 {
		t.Errorf("%d requests failed, want 1", state.Failed)
	}
	r.ack(last)
	last.reply(200)
}

// leaseBackend answers every query with one lease and timeline.
type leaseBackend struct {
	Backend
	lease, timeline proto.Answer
}

func (b leaseBackend) Query(_ context.Context, q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryTimeline {
		return b.timeline, nil
	}
	return b.lease, nil
}

// The push has leased its message for a minute, with epoch 1.
func TestLeaseHolder(t *testing.T) {
	answer := func(epoch uint64, g proto.GroupTimeline) proto.Answer {
		return proto.Answer{Next: epoch, Timeline: &proto.Timeline{Groups: []proto.GroupTimeline{g}}}
	}
	leased := func(epoch uint64, seconds int64) proto.Answer {
		return answer(epoch, proto.GroupTimeline{LeasedUntil: 1000 * seconds})
	}
	acked := func(group string) proto.Answer {
		return answer(0, proto.GroupTimeline{Group: group, State: proto.StateAcknowledged})
	}
	parked := answer(1, proto.GroupTimeline{Group: "g", State: proto.StateParked})
	for name, c := range map[string]struct {
		lease, timeline                    proto.Answer
		routing, extended, stalled, closed bool
		want                               leaseHolder
	}{
		"untouched":                  {lease: leased(1, 60), want: heldByPush},
		"extended by the handler":    {lease: leased(1, 61), want: heldByHandler},
		"extended by the push":       {lease: leased(1, 61), extended: true, want: heldByPush},
		"extended by both":           {lease: leased(1, 90), extended: true, want: heldByHandler},
		"not yet received by ID":     {lease: leased(1, 90), routing: true, want: heldByPush},
		"received by ID":             {lease: leased(2, 60), routing: true, want: heldByHandler},
		"released":                   {lease: leased(0, 90), want: holderUnknown},
		"redelivered":                {lease: answer(2, proto.GroupTimeline{Count: 1}), want: holderUnknown},
		"last lease has expired":     {lease: parked, want: holderUnknown},
		"acknowledged":               {timeline: acked("g"), want: heldByHandler},
		"acknowledged after a stall": {timeline: acked("g"), stalled: true, want: holderUnknown},
		"acknowledged by others":     {timeline: acked("other"), want: holderUnknown},
		"dead letter":                {timeline: parked, want: holderUnknown},
		"deleted":                    {want: holderUnknown},
		"node is closing":            {lease: leased(1, 60), closed: true, want: holderUnknown},
	} {
		life, end := context.WithCancel(t.Context())
		if c.closed {
			end()
		}
		p := &push{d: &Dispatcher{life: life, backend: leaseBackend{lease: c.lease, timeline: c.timeline}},
			runner: &runner{sub: &target{Group: "g"}}, ticket: &ticket{e: new(endpoint), stalled: c.stalled},
			until: time.Time{}.Add(time.Minute), routing: c.routing, extended: c.extended}
		p.delivery.Receipt.Epoch = 1
		if got := p.leaseHolder(); got != c.want {
			t.Errorf("%s: holder %d, want %d", name, got, c.want)
		}
		end()
	}
}
