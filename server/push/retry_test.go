package push

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// waiting waits until a message awaits a retry after n deliveries.
func (r *rig) waiting(topic, id string, n uint32) (g wire.GroupTimeline) {
	r.t.Helper()
	until(r.t, "the release", func() error {
		s, err := r.Timeline(r.t.Context(), topic, id, false)
		if err != nil {
			return err
		}
		g = s.Groups[0]
		if g.State != "waiting" || g.Deliveries != n {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	return g
}

func TestBatchDoesNotAcknowledgeAPayloadThatWasNotSent(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.publish("t", "small")
	ignored, fetched := r.publish("t", "too large"), r.publish("t", "too large")
	sub := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, BatchSize: new(int64(3)), InlineBytesMax: new(int64(5))})
	p := app.next()
	r.receiveID("t", "g", fetched)
	p.reply(204)
	r.acknowledged("t", "g", 2)
	if g, s := r.waiting("t", ignored, 1), r.d.State(sub.ID, sub.Revision); g.LastError != notReceived || s.LastError != notReceived {
		t.Errorf("%+v, %+v", g, s)
	}
}

func TestPayloadIsPushedByIDAfterA413(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1))})
	id := r.publish("t", "large")
	app.next().reply(413)
	p := app.next()
	if d, code := r.receiveID("t", "g", id); len(p.body) > 0 || code != errs.OK || d.Count != 1 {
		t.Fatalf("body %q, %v, delivery %d", p.body, code, d.Count)
	}
	p.reply(200)
	r.settled()
	for payload, want := range map[string]string{"larger": "", "tiny": "tiny"} {
		r.publish("t", payload)
		if got := string(app.next().body); got != want {
			t.Errorf("%s was pushed as %q", payload, got)
		}
	}
}

func TestBatchIsSplitAfterA413(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	for _, size := range []int{1, 5000, 1, 1} {
		r.publish("t", strings.Repeat("x", size))
	}
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, BatchSize: new(int64(4)), MaxDeliveries: new(int64(1))})
	for i, want := range []int{4, 2, 1, 1, 1, 2} {
		p, status := app.next(), 204
		switch events := p.events(t); {
		case len(events) != want:
			t.Fatalf("request %d has %d events", i, len(events))
		case len(p.body) > 5000:
			status = 413
		case events[0]["data_base64"] == nil:
			r.receiveID("t", "g", events[0].text("id"))
		}
		p.reply(status)
	}
	r.acknowledged("t", "g", 4)
}

func TestRetryDelay(t *testing.T) {
	fixed, growing := target{RetryAfter: 100}, target{RetryAfter: 100, RetryAfterMax: 1000}
	for n, full := range map[uint32]time.Duration{0: 100, 1: 100, 2: 200, 4: 800, 5: 1000, 64: 1000, 1<<32 - 1: 1000} {
		seen := map[time.Duration]bool{}
		for seed := range uint64(100) {
			d := growing.retryDelay(n, seed) / time.Second
			seen[d] = true
			if d > full || d < max(full*3/4, 100) || fixed.retryDelay(n, seed) != 100*time.Second {
				t.Fatalf("attempt %d: %d s, or %v without a maximum", n, d, fixed.retryDelay(n, seed))
			}
		}
		if n > 1 && len(seen) < 20 {
			t.Errorf("attempt %d has only %d different delays", n, len(seen))
		}
	}
}

func TestRetryDelaysGrow(t *testing.T) {
	for name, size := range map[string]*int64{"single": nil, "batched": new(int64(2))} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, BatchSize: size, RetryAfterSeconds: new(int64(1000)), RetryAfterMaxSeconds: new(int64(3000)), LeaseSeconds: new(int64(3600))})
			id := r.publish("t", "m")
			for i, full := range []time.Duration{1000 * time.Second, 2000 * time.Second, 3000 * time.Second, 3000 * time.Second} {
				app.next().reply(500)
				g := r.waiting("t", id, uint32(i+1))
				from, _ := time.Parse(time.RFC3339, g.LeasedAt)
				to, _ := time.Parse(time.RFC3339, g.NextAt)
				if delay := to.Sub(from); delay < full*3/4-time.Second || delay > full+patience {
					t.Fatalf("retry %d after %v", i+1, delay)
				}
				r.advance(to.Sub(from) + time.Second)
			}
		})
	}
}
