package push

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

// A request whose lease ends while it waits for a slot would run the handler twice, or fail as a probe and
// keep the circuit breaker open.
func TestQueuedPushWithoutALeaseIsNotSent(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]wire.Subscription{
		"inline": {}, "batch": {BatchSize: new(int64(10))}, "batch by ID": {BatchSize: new(int64(10)), InlineBytesMax: new(int64(0))},
	} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			s.Topic, s.ConsumerGroup, s.URL = "t", "g", app.URL
			id := r.create(s).ID
			testenv.Eventually(t, "the long poll", func() bool { return r.d.begun(t.Context()) })
			e := r.d.runnerOf(id).ep
			occupy := func(slots int) (queued int) {
				e.mu.Lock()
				defer e.mu.Unlock()
				e.inflight += slots
				e.canary.unreachable = true // no canaries
				e.admitWaitersLocked()
				e.notifyLocked()
				return len(e.waiters)
			}
			occupy(startLimit)
			skipped := r.publish("t", "skipped")
			testenv.Eventually(t, "the push to queue", func() bool { return occupy(0) == 1 })
			if _, err := apply(t.Context(), r.node, &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartEnd}}); err != nil {
				t.Fatal(err)
			}
			occupy(-startLimit)
			testenv.Eventually(t, "the push to end", func() bool { return r.d.underway.Load() == 0 || len(app.requests) > 0 })
			next := r.publish("t", "next")
			if p := app.next(); !strings.Contains(p.id()+string(p.body), next) {
				t.Errorf("pushed %s%s after a seek past %s", p.id(), p.body, skipped)
			}
		})
	}
}

func TestAnotherDeploymentFinishesAPush(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, DeploymentID: "dpl_1", InlineBytesMax: new(int64(6))})
	asNext := func(method, path, body string) (receipt string) {
		req, _ := http.NewRequestWithContext(t.Context(), method, r.url+"/api/v3/topic/t/consumer/g/"+path, strings.NewReader(body))
		req.Header = http.Header{"Vqs-Deployment-Id": {"dpl_2"}, "Accept": {"application/x-ndjson"}}
		res, err := http.DefaultClient.Do(req)
		if err != nil || res.StatusCode >= 300 {
			t.Fatalf("%s %s: %v, %v", method, path, res, err)
		}
		defer res.Body.Close()
		var m struct{ ReceiptHandle string }
		json.NewDecoder(res.Body).Decode(&m)
		return m.ReceiptHandle
	}
	for i, body := range []string{"inline", "received by ID"} {
		r.publish("t", body, "Vqs-Deployment-Id", "dpl_1")
		p := app.next()
		receipt := p.receipt()
		if receipt == "" {
			receipt = asNext("POST", "id/"+p.id(), "")
		}
		asNext("PATCH", "lease/"+receipt, `{"visibilityTimeoutSeconds":300}`)
		asNext("DELETE", "lease/"+receipt, "")
		p.reply(http.StatusOK)
		r.acknowledged("t", "g", uint64(i+1))
	}
}

func TestHandlerErrorReachesTheDeadLetter(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1)), Park: settings.On})
	for i, c := range []struct {
		status             int
		header, body, want string
	}{
		{500, "Error%3A%20caf%C3%A9%0Aclosed%1B", `{"error":"Failed to process queue message"}`, "HTTP 500: Error: café closed"},
		{500, "100% full", "", "HTTP 500: 100% full"},
		{200, "postponed", sdkSuccessBody, "postponed"},
	} {
		r.publish("t", "x")
		app.next().reply(c.status, errorHeader, c.header, "", c.body)
		testenv.Eventually(t, "the dead letter", func() bool { return r.group("t", "g").Parked > i })
		a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryParked, Topic: "t", Group: "g", Max: 10})
		if err != nil || a.Parked[i].Error != c.want {
			t.Errorf("%+v, %v; want %q", a.Parked, err, c.want)
		}
	}
}

func TestOutageLongerThanTheRetention(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	s := wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(5)), Park: settings.On, Paused: true, InlineBytesMax: new(int64(0))}
	r.create(s)
	sizes := map[string]int64{}
	for _, size := range []int{10, 5 << 20} {
		for _, delay := range []string{"0", "86400"} {
			sizes[r.publish("t", strings.Repeat("x", size), wire.HeaderDelay, delay)] = int64(size)
		}
	}
	r.advance(72 * time.Hour)
	testenv.Eventually(t, "the dead letters", func() bool { return r.group("t", "g").Parked == len(sizes) })
	s.Paused = false
	r.create(s)
	if _, err := r.Redrive(t.Context(), "t", "g", wire.ParkedChange{All: true}); err != nil {
		t.Fatal(err)
	}
	for range sizes {
		p := app.next()
		if d, code := r.receiveID("t", "g", p.id()); int64(len(d.Body)) != sizes[p.id()] && (d.Large == nil || d.Large.Bytes != sizes[p.id()]) || d.Count != 1 {
			t.Errorf("message %s: %v, delivery %d", p.id(), code, d.Count)
		}
		p.reply(http.StatusOK)
	}
	if g := r.group("t", "g"); g.Lost.Total() != 0 || g.ParkedUndeliveredBytes < 10<<20 {
		t.Errorf("%+v", g)
	}
}
