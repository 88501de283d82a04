package push

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// subscribe creates a subscription of group g to topic t, with further fields in JSON.
func (r *rig) subscribe(app *testEndpointServer, deployment, fields string) {
	r.t.Helper()
	s := wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, DeploymentID: deployment, LeaseSeconds: new(int64(3600))}
	if err := json.Unmarshal([]byte("{"+fields+"}"), settings.Subscription(&s)); err != nil {
		r.t.Fatal(err)
	}
	r.create(s)
}

func (r *rig) ownSettings(s api.Settings) {
	r.t.Helper()
	if _, err := r.CreateGroup(r.t.Context(), "t", "g", wire.Start{}, s); err != nil {
		r.t.Fatal(err)
	}
}

// outcomes waits until nothing of group g is in flight, and describes its messages.
func (r *rig) outcomes() string {
	r.t.Helper()
	r.acknowledged("t", "g", 0)
	g := r.group("t", "g")
	return fmt.Sprintf("%d waiting, %d parked, %d lost", g.Unsettled, g.Parked, g.Lost.Total())
}

func TestLastFailureInASharedGroupIsNotAnAcknowledgement(t *testing.T) {
	t.Parallel()
	for park, want := range map[bool]string{false: "0 waiting, 0 parked, 1 lost", true: "0 waiting, 1 parked, 0 lost"} {
		for _, batch := range []string{"", `,"batchSize":10`} {
			t.Run(fmt.Sprint(park, batch), func(t *testing.T) {
				r, app := newRig(t), newEndpointServer(t)
				r.ownSettings(api.Settings{"park": park})
				r.subscribe(app, "a", `"maxDeliveries":2`+batch)
				r.subscribe(app, "b", `"maxDeliveries":5`)
				r.publish("t", "x", wire.HeaderDeployment, "a")
				app.next().reply(500)
				r.outcomes()
				r.advance(61 * time.Second)
				app.next().reply(500)
				if got := r.outcomes(); got != want {
					t.Errorf("%s, want %s", got, want)
				}
			})
		}
	}
}

func TestBatchRetryBeyondTheExpiryIsParked(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.subscribe(app, "", `"batchSize":10,"maxDeliveries":5,"park":true`)
	id := r.publish("t", "x")
	app.next().reply(200, "", fmt.Sprintf(`{"results":[{"id":%q,"status":"retry","retryAfterSeconds":200000}]}`, id))
	if got := r.outcomes(); got != "0 waiting, 1 parked, 0 lost" {
		t.Error(got)
	}
}

func TestSubscriptionGetsNoRateOrBurstFromAnother(t *testing.T) {
	t.Parallel()
	const fast, slow = `"rate":"100/s","burst":30`, `"rate":"1/h"`
	for name, c := range map[string]struct {
		own  api.Settings
		a, b string
	}{
		"its own rate":            {nil, slow, fast},
		"the group's rate":        {api.Settings{"rate": "1/h"}, "", fast},
		"a burst of another rate": {api.Settings{"rate": "100/s", "burst": 30}, slow, ""},
		"per key":                 {nil, `"keyRate":"1/h"`, `"keyRate":"100/s","keyBurst":30`},
	} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			r.subscribe(app, "a", c.a)
			r.subscribe(app, "b", c.b)
			r.ownSettings(c.own)
			for range 5 {
				r.publish("t", "x", wire.HeaderDeployment, "a", wire.HeaderKey, "k")
			}
			app.next()
			if g := r.group("t", "g"); g.Delivered != 1 || !g.RateLimited {
				t.Errorf("%d delivered, rate limited: %t", g.Delivered, g.RateLimited)
			}
		})
	}
}

func TestRateSpacesWholeBatches(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	for range 25 {
		r.publish("t", "x")
	}
	r.subscribe(app, "", `"batchSize":10,"rate":"10/h"`)
	var total uint64
	for _, want := range []int{10, 10, 5} {
		p := app.next()
		if got := len(p.events(t)); got != want {
			t.Fatalf("a batch of %d, want %d", got, want)
		}
		p.reply(204)
		total += uint64(want)
		r.acknowledged("t", "g", total)
		r.advance(50 * time.Minute)
		if r.group("t", "g").Delivered != total {
			t.Fatal("a batch came early")
		}
		r.advance(10 * time.Minute)
	}
}
