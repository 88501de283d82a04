package push

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
)

// An acknowledgement leases the next message, but maxConcurrency still bounds the requests.
func TestNextMessageIsLeasedBeforeTheResponse(t *testing.T) {
	r, e := newRig(t), newEndpointServer(t)
	ids := []string{r.publish("orders", "1"), r.publish("orders", "2"), r.publish("orders", "3")}
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: e.URL, MaxConcurrency: new(int64(1))})
	for i, id := range ids {
		p := e.next()
		if p.id() != id || p.Header.Get("ce-vqsdeliverycount") != "1" {
			t.Fatalf("push %d is delivery %s of %s", i, p.Header.Get("ce-vqsdeliverycount"), p.id())
		}
		r.ack(p)
		if i < len(ids)-1 {
			until(t, "the next push to wait for its slot", func() error {
				if n := r.d.underway.Load(); n != 2 {
					return fmt.Errorf("%d are under way", n)
				}
				return nil
			})
		}
		e.none()
		p.reply(http.StatusOK)
	}
	r.acknowledged("orders", "g", 3)
}

func TestOnlyAHealthyEndpointReceivesAhead(t *testing.T) {
	for name, c := range map[string]struct {
		batch, ofGroup int
		deliveries     uint32
		park           bool
		before         func(*testing.T, *endpoint)
		ahead          bool
	}{
		"healthy":           {ofGroup: 1, ahead: true},
		"shared group":      {ofGroup: 2},
		"could lose one":    {ofGroup: 1, deliveries: 2},
		"one delivery":      {ofGroup: 1, deliveries: 1, park: true},
		"dead letters":      {ofGroup: 1, deliveries: 2, park: true, ahead: true},
		"batches":           {ofGroup: 1, batch: 10},
		"after an overload": {ofGroup: 1, before: func(t *testing.T, e *endpoint) { fail(t, e, 1) }},
		"stalled":           {ofGroup: 1, before: func(_ *testing.T, e *endpoint) { e.enter(false).stall("stalled") }},
		"still stalled":     {ofGroup: 1, before: func(_ *testing.T, e *endpoint) { e.stalled = 1 }},
		"lowered limit":     {ofGroup: 1, before: func(_ *testing.T, e *endpoint) { e.maxLimit = 2 }},
		"already ahead":     {ofGroup: 1, before: func(_ *testing.T, e *endpoint) { e.enter(false) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := Subscription{Topic: "orders", MaxConcurrency: 1, BatchSize: int64(c.batch)}
			e := testEndpoint(s)
			e.bound(s.target(), settings.Effective{MaxConcurrency: 1, MaxDeliveries: c.deliveries, Park: settings.Choose(c.park), GroupConcurrency: c.ofGroup})
			if c.before != nil {
				c.before(t, e)
			}
			e.enter(false)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if got, _ := e.await(ctx, time.Time{}); got.ahead != c.ahead {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}
