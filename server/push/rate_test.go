package push

import (
	"encoding/json"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// A retry waits for the rate like a new message, and the handler's receive by ID is not a second delivery.
func TestRateLimitedSubscription(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: app.URL, InlineBytesMax: new(int64(0))}
	if err := json.Unmarshal([]byte(`{"rate":"1/h"}`), settings.Subscription(&s)); err != nil {
		t.Fatal(err)
	}
	r.create(s)
	first, second := r.publish("orders", "1"), r.publish("orders", "2")
	app.next().reply(500)
	for i, id := range []string{second, first} {
		r.acknowledged("orders", "g", uint64(i))
		r.advance(30 * time.Minute)
		if g := r.group("orders", "g"); g.Delivered != uint64(i+1) || !g.RateLimited {
			t.Fatalf("before token %d: %+v", i+2, g)
		}
		r.advance(30 * time.Minute)
		p := app.next()
		d, code := r.receiveID("orders", "g", p.id())
		if p.id() != id || code != errs.OK {
			t.Fatalf("pushed %s, want %s; receiving it gave %v", p.id(), id, code)
		}
		p.Header.Set("ce-vqsreceipthandle", proto.NewSealer(r.node.Secret()).Receipt(d.Receipt))
		r.ack(p)
		p.reply(200)
	}
	r.acknowledged("orders", "g", 2)
}
