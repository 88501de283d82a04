package push

import (
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

func TestMessageExpiresWhileItsHandlerRuns(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]wire.Subscription{
		"inline": {}, "batch": {BatchSize: new(int64(10))}, "batch by ID": {BatchSize: new(int64(10)), InlineBytesMax: new(int64(0))},
	} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			s.Topic, s.ConsumerGroup, s.URL, s.Park, s.LeaseSeconds = "t", "g", app.URL, settings.On, new(int64(600))
			r.create(s)
			expired := func() *pushed {
				id := r.publish("t", "x", "Vqs-Retention-Seconds", "60")
				p := app.next()
				if s.InlineBytesMax != nil {
					r.receiveID("t", "g", id)
				}
				r.advance(2 * time.Minute)
				testenv.Eventually(t, "the dead letter", func() bool { return r.group("t", "g").Parked == 1 })
				return p
			}
			p := expired()
			if s.BatchSize == nil {
				r.ack(p)
			}
			p.reply(http.StatusNoContent)
			r.acknowledged("t", "g", 1)

			expired().reply(http.StatusInternalServerError)
			testenv.Eventually(t, "the failure's error", func() bool {
				q := proto.Query{Kind: proto.QueryParked, Topic: "t", Group: "g", Max: 9, Parked: proto.ParkedFilter{Error: "500"}}
				a, _ := r.node.Query(t.Context(), q)
				return len(a.Parked) == 1
			})
		})
	}
}
