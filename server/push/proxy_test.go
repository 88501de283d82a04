package push

import (
	"fmt"
	"net/http"
	"testing"
	"time"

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
		{10, extend, 504, []string{"Retry-After", "0"}, 0, 1},
		{0, receive, 503, []string{errorHeader, "boom"}, 0, 1},
	}
	for _, status := range []int{502, 503, 504, 520, 521, 522, 523, 524} {
		scenarios = append(scenarios, scenario{10, extend, status, nil, 1, 0}, scenario{0, receive, status, nil, 1, 0})
	}
	for i, c := range scenarios {
		topic := fmt.Sprint("t", i)
		s := r.create(wire.Subscription{Topic: topic, ConsumerGroup: "g", URL: app.URL, InlineBytesMax: &c.inline, LeaseSeconds: n64(600)})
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
	s := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: n64(1)})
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
	s := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, RetryAfterSeconds: n64(1)})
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
