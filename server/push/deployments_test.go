package push

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// Each deployment's messages go to its own subscription, and draining says what is left of them.
func TestDeployments(t *testing.T) {
	r, blue, green := newRig(t), newEndpointServer(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: blue.URL, DeploymentID: "blue"})
	r.create(wire.Subscription{Topic: "order*", ConsumerGroup: "g", URL: green.URL, DeploymentID: "green"})
	take := func(e *testEndpointServer, body string) {
		t.Helper()
		p := e.next()
		if string(p.body) != body {
			t.Errorf("pushed %q, want %q", p.body, body)
		}
		r.ack(p)
		p.reply(200)
	}
	for range 3 {
		r.publish("orders", "for blue", "Vqs-Deployment-Id", "blue")
		r.publish("orders", "for nobody")
		r.publish("orders", "for green", "Vqs-Deployment-Id", "green")
		take(blue, "for blue")
		take(green, "for green")
	}
	r.settled()
	blue.none()
	green.none()

	d, err := r.DrainDeployment(t.Context(), "blue")
	if err != nil || !d.Drained {
		t.Errorf("drain: %+v, %v", d, err)
	}
	r.publish("orders", "more for blue", "Vqs-Deployment-Id", "blue")
	p := blue.next()
	d, err = r.DrainDeployment(t.Context(), "blue")
	if err != nil || d.Drained || len(d.Groups) != 1 || d.Groups[0].Unsettled != 1 {
		t.Errorf("drain: %+v, %v", d, err)
	}
	r.ack(p)
	p.reply(200)
	// What is not visible yet is left as well.
	r.publish("orders", "later for blue", "Vqs-Deployment-Id", "blue", "Vqs-Delay-Seconds", "3600")
	r.publish("orders", "later for green", "Vqs-Deployment-Id", "green", "Vqs-Delay-Seconds", "3600")
	d, err = r.DrainDeployment(t.Context(), "blue")
	if err != nil || d.Drained || len(d.Groups) != 1 || d.Groups[0].Delayed != 1 {
		t.Errorf("drain with a delayed message: %+v, %v", d, err)
	}
	if _, err := r.DrainDeployment(t.Context(), "red"); err == nil {
		t.Error("a deployment without subscriptions can be drained")
	}
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "h", URL: green.URL})
	for range 10 {
		p := green.next()
		r.ack(p)
		p.reply(200)
	}
}

// A subscription without a deployment beside ones that name one gets what no other claims, nothing else, and what was
// claimed once the claim is gone.
func TestDeploymentsRest(t *testing.T) {
	r, blue, rest := newRig(t), newEndpointServer(t), newEndpointServer(t)
	take := func(e *testEndpointServer, body string) {
		t.Helper()
		p := e.next()
		if string(p.body) != body {
			t.Errorf("pushed %q, want %q", p.body, body)
		}
		r.ack(p)
		p.reply(200)
	}
	// What waits together is pushed beside each other, in any order.
	takeAll := func(e *testEndpointServer, bodies ...string) {
		t.Helper()
		for range bodies {
			p := e.next()
			i := slices.Index(bodies, string(p.body))
			if i < 0 {
				t.Fatalf("pushed %q, want one of %q", p.body, bodies)
			}
			bodies[i] = ""
			r.ack(p)
			p.reply(200)
		}
	}
	r.create(wire.Subscription{Topic: "order*", ConsumerGroup: "g", URL: rest.URL})
	r.publish("orders", "first for red", "Vqs-Deployment-Id", "red")
	take(rest, "first for red")
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: blue.URL, DeploymentID: "blue"})
	// Its endpoint answers nothing good: what is claimed stays.
	dead := newEndpointServer(t)
	claim := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: dead.URL, DeploymentID: "red", Paused: true})
	for i := range 3 {
		r.publish("orders", fmt.Sprint("for red ", i), "Vqs-Deployment-Id", "red")
		r.publish("orders", "for blue", "Vqs-Deployment-Id", "blue")
		r.publish("orders", "for anybody")
		r.publish("orders", "for green", "Vqs-Deployment-Id", "green")
		take(blue, "for blue")
		takeAll(rest, "for anybody", "for green")
	}
	r.settled()
	blue.none()
	rest.none()
	// What is another deployment's does not count.
	r.publish("orders", "for blue", "Vqs-Deployment-Id", "blue")
	p := blue.next()
	for _, d := range []struct {
		name             string
		ready, unsettled uint64
	}{{"red", 3, 0}, {"blue", 0, 1}} {
		got, err := r.DrainDeployment(t.Context(), d.name)
		if err != nil || got.Drained || len(got.Groups) != 1 || got.Groups[0].Ready != d.ready || got.Groups[0].Unsettled != d.unsettled {
			t.Errorf("drain of %s: %+v, %v", d.name, got, err)
		}
	}
	r.ack(p)
	p.reply(200)
	if got, err := r.DrainDeployment(t.Context(), "blue"); err != nil || !got.Drained {
		t.Errorf("drain of blue: %+v, %v", got, err)
	}
	if err := r.DeleteSubscription(t.Context(), claim.ID); err != nil {
		t.Fatal(err)
	}
	takeAll(rest, "for red 0", "for red 1", "for red 2")
	r.publish("orders", "for red", "Vqs-Deployment-Id", "red")
	take(rest, "for red")
	r.settled()
	blue.none()
	dead.none()
	if got := r.group("orders", "g").Settings.ExcludeDeployments; !slices.Equal(got, []string{"blue"}) {
		t.Errorf("excluded: %v", got)
	}
}

// Who is pushed a message that no deployment's subscription claims can settle it, though its client names a deployment of its own.
func TestDeploymentsPinnedClient(t *testing.T) {
	r, blue, rest := newRig(t), newEndpointServer(t), newEndpointServer(t)
	call := func(method, path string) (status int, receipt string) {
		t.Helper()
		req, err := http.NewRequest(method, r.url+"/api/v3/topic/orders/consumer/g/"+path, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set(wire.HeaderDeployment, "new")
		req.Header.Set("Accept", wire.MediaNDJSON)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		var m struct{ ReceiptHandle string }
		if res.StatusCode == http.StatusOK {
			if err := json.NewDecoder(res.Body).Decode(&m); err != nil {
				t.Fatal(err)
			}
		}
		return res.StatusCode, m.ReceiptHandle
	}
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: rest.URL, InlineBytesMax: new(int64(10))})
	r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: blue.URL, DeploymentID: "blue"})
	for _, header := range [][]string{nil, {wire.HeaderDeployment, "old"}} {
		r.publish("orders", "short", header...)
		p := rest.next()
		if status, _ := call(http.MethodDelete, "lease/"+p.receipt()); status != http.StatusNoContent {
			t.Errorf("an inline push of %v: %d", header, status)
		}
		p.reply(200)
		r.publish("orders", "longer than ten bytes", header...)
		p = rest.next()
		status, receipt := call(http.MethodPost, "id/"+p.id())
		if status != http.StatusOK {
			t.Fatalf("a routing-only push of %v: %d", header, status)
		}
		if again, _ := call(http.MethodPost, "id/"+p.id()); again != http.StatusNotFound {
			t.Errorf("the same message for somebody else: %d", again)
		}
		if status, _ := call(http.MethodDelete, "lease/"+receipt); status != http.StatusNoContent {
			t.Errorf("its lease: %d", status)
		}
		p.reply(200)
	}
	r.publish("orders", "for blue", wire.HeaderDeployment, "blue")
	p := blue.next()
	if status, _ := call(http.MethodDelete, "lease/"+p.receipt()); status != http.StatusNoContent {
		t.Errorf("what was pushed to one deployment, by another: %d", status)
	}
	p.reply(200)
	r.settled()
}

// A worker whose plan is older than the last change of subscriptions does not undo it.
func TestLaneWithOutdatedPlan(t *testing.T) {
	r := newRig(t)
	e := newEndpointServer(t)
	r.d.Close() // the test's worker is the only one
	var revision uint64
	for _, deployment := range []string{"", "blue", "red"} {
		revision = r.node.Status().AppliedIndex
		r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: e.URL, DeploymentID: deployment})
	}
	l := &topicWorker{d: r.d, runner: &runner{sub: &target{Group: "g"}}, topic: "orders", ctx: t.Context()}
	for _, claimed := range [][]string{{"blue"}, {"blue", "deleted"}, {"blue", "red"}} {
		l.settings.Store(&groupSettings{rest: true, claimed: claimed, revision: revision})
		if err := l.ensure(); err != nil {
			t.Fatal(err)
		}
		if got := r.group("orders", "g").Settings.ExcludeDeployments; !slices.Equal(got, []string{"blue", "red"}) {
			t.Errorf("with a plan for %v: %v are excluded, want blue and red", claimed, got)
		}
	}
}

// An exclusion that an interrupted delete has left behind is removed by the next leader, and by the next new subscription.
func TestLeftoverExclusion(t *testing.T) {
	r := newRig(t)
	rest := newEndpointServer(t)
	r.d.Close()
	subscribe := func(deployment string) string {
		return r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: rest.URL, DeploymentID: deployment}).ID
	}
	halfDelete := func(id string) {
		t.Helper()
		if _, err := apply(t.Context(), r.node, &proto.Document{Table: Table, Key: id, Delete: true}); err != nil {
			t.Fatal(err)
		}
	}
	subscribe("")
	halfDelete(subscribe("blue"))
	halfDelete(subscribe("red"))
	if got := r.group("orders", "g").Settings.ExcludeDeployments; !slices.Equal(got, []string{"red"}) {
		t.Errorf("%v are excluded, want red alone", got)
	}
	r.publish("orders", "for red", "Vqs-Deployment-Id", "red")
	newRigOf(t, r.node, loopback)
	p := rest.next()
	if string(p.body) != "for red" {
		t.Errorf("pushed %q", p.body)
	}
	p.reply(200)
}
