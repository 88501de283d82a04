package push

import (
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

// A failing message holds up its own key until its retry has succeeded, and no other key.
func TestOrderedSubscription(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	sub := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "billing", URL: app.URL, Ordered: true})
	next := func(body string) *pushed {
		t.Helper()
		p := app.next()
		if string(p.body) != body || p.Header.Get(wire.HeaderKey) != body[:1] {
			t.Fatalf("pushed %q with key %q, want %q", p.body, p.Header.Get(wire.HeaderKey), body)
		}
		return p
	}
	succeed := func(body string) {
		t.Helper()
		p := next(body)
		r.ack(p)
		p.reply(200)
	}
	r.publish("orders", "a1", wire.HeaderKey, "a")
	r.publish("orders", "a2", wire.HeaderKey, "a")
	next("a1").reply(500)
	r.acknowledged("orders", "billing", 0) // the failed message is released
	r.publish("orders", "b1", wire.HeaderKey, "b")
	succeed("b1")
	r.advance(61 * time.Second)
	succeed("a1")
	succeed("a2")
	if err := r.d.Delete(t.Context(), sub.ID); err != nil || r.group("orders", "billing").Settings.Ordered {
		t.Errorf("the group of a deleted subscription is still ordered: %v", err)
	}
}

// A message whose handler has asked for a later delivery, by extending the lease, does not count against its key's limit meanwhile.
func TestPostponedMessageFreesItsKey(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, KeyConcurrency: new(int64(1))})
	r.publish("orders", "later", wire.HeaderKey, "a")
	r.publish("orders", "now", wire.HeaderKey, "a")
	p := app.next()
	if status := r.lease(p, http.MethodPatch, `{"visibilityTimeoutSeconds":3600}`); status != http.StatusOK {
		t.Fatal(status)
	}
	p.reply(200, "", `{"status":"success"}`)
	p = app.next()
	if string(p.body) != "now" {
		t.Errorf("pushed %q", p.body)
	}
	r.ack(p)
	p.reply(200)
}
