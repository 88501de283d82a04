package push

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// roll records an application's only current deployment, and subscribes its groups to the topic t.
func (r *rig) roll(source, id, url string, groups ...string) {
	r.t.Helper()
	if err := r.RecordApplication(r.t.Context(), manifestOf(source, id, url, groups...), false); err != nil {
		r.t.Fatal(err)
	}
	for _, g := range groups {
		r.create(wire.Subscription{Topic: "t", ConsumerGroup: g, URL: url, DeploymentID: id, Source: source})
	}
}

func manifestOf(source, id, url string, groups ...string) wire.Application {
	d := wire.ApplicationDeployment{ID: id}
	for _, g := range groups {
		d.Routes = append(d.Routes, wire.ApplicationRoute{Topic: "t", ConsumerGroup: g, Endpoint: url})
	}
	return wire.Application{Source: source, Prune: true, Deployments: []wire.ApplicationDeployment{d}}
}

// following returns the URL to which each group pushes the messages that follow, after a pass of the retirer.
func (r *rig) following() (urls map[string]string, c *catalog) {
	r.t.Helper()
	for range 2 { // one pass deletes subscriptions, and the next changes the others
		if _, err := r.d.retirer.pass(r.t.Context()); err != nil {
			r.t.Fatal(err)
		}
	}
	c, err := load(r.t.Context(), r.node)
	if err != nil {
		r.t.Fatal(err)
	}
	urls = map[string]string{}
	for _, s := range c.where(func(s *Subscription) bool { return s.Deployment == wire.FollowDeployment }) {
		urls[s.Group] = s.URL
	}
	return urls, c
}

func TestMessagesThatFollowLeaveARemovedRoute(t *testing.T) {
	r := newRig(t)
	old, current := newEndpointServer(t), newEndpointServer(t)
	r.roll("shop", "v1", old.URL, "kept", "removed")
	r.publish("other", "m", wire.HeaderRouting, "follow")
	if urls, c := r.following(); len(urls) > 0 || len(c.record("shop").Deployments) != 1 {
		t.Fatalf("without such a message in its topics, the application has %v and %d deployments", urls, len(c.record("shop").Deployments))
	}
	r.publish("t", "m", wire.HeaderRouting, "follow", wire.HeaderDeployment, "v1", wire.HeaderDelay, "600")
	if urls, _ := r.following(); len(urls) != 2 || urls["kept"] != old.URL || urls["removed"] != old.URL {
		t.Fatalf("before the rollout: %v", urls)
	}

	next := manifestOf("shop", "v2", current.URL, "kept")
	plan, err := r.Plan(t.Context(), wire.PlanRequest{Source: "shop", Prune: true, Application: &next,
		Subscriptions: []wire.PlanSubscription{{Topic: "t", ConsumerGroup: "kept", URL: current.URL, DeploymentID: "v2"}}})
	var stranded []string
	for _, f := range plan.Findings {
		if f.Severity == wire.SeverityError {
			stranded = append(stranded, f.DeploymentID+" "+f.ConsumerGroup)
		}
	}
	if got := strings.Join(stranded, ", "); err != nil || got != wire.FollowDeployment+" removed" {
		t.Errorf("the plan refuses %q: %v", got, err)
	}

	r.roll("shop", "v2", current.URL, "kept")
	if urls, _ := r.following(); len(urls) != 1 || urls["kept"] != current.URL {
		t.Errorf("after the rollout: %v", urls)
	}
	if left, err := r.d.Drained(t.Context(), "v1"); err != nil || !left.Drained {
		t.Errorf("the old deployment has %+v, %v", left, err)
	}
}

// Both applications get what follows, and still leave out each other's pinned messages.
func TestApplicationsShareMessagesThatFollow(t *testing.T) {
	r := newRig(t)
	shop, audit := newEndpointServer(t), newEndpointServer(t)
	r.roll("shop", "shop1", shop.URL, "g")
	r.roll("audit", "audit1", audit.URL, "h")
	id := r.publish("t", "m", wire.HeaderRouting, "follow", wire.HeaderDeployment, "shop1")
	for _, e := range []*testEndpointServer{shop, audit} {
		p := e.next()
		if p.id() != id {
			t.Errorf("pushed %s, want %s", p.id(), id)
		}
		r.ack(p)
		p.reply(http.StatusOK)
	}
	_, c := r.following()
	if roster := application.Roster(c.records, "t", "h"); roster.Statuses["shop1"] == 0 {
		t.Errorf("audit is owed the pinned messages of shop: %+v", roster)
	}
}

// otherCellDown is a first cell that gets no answer from the second.
type otherCellDown struct{ singleCell }

func (otherCellDown) AskOtherLeaders(context.Context, string, []byte) ([][]byte, error) {
	return nil, errors.New("cell 2 is down")
}

func TestMessagesFollowWhileAnotherCellIsDown(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	r := newRigWith(t, node, node, loopback, func(o *Options) { o.Cells = otherCellDown{singleCell{node}} })
	for _, id := range []string{"v1", "v2"} {
		app := newEndpointServer(t)
		r.roll("shop", id, app.URL, "g")
		_, _ = r.d.retirer.pass(t.Context()) // it reports the other cell
		r.publish("t", id, wire.HeaderRouting, "follow")
		p := app.next()
		r.ack(p)
		p.reply(http.StatusOK)
	}
}

func TestSubscriptionThatFollowsStaysAndMovesWithApply(t *testing.T) {
	r, old, current := newRig(t), newEndpointServer(t), newEndpointServer(t)
	r.roll("shop", "v1", old.URL, "g")
	r.publish("t", "m", wire.HeaderRouting, "follow")
	p := old.next()
	r.ack(p)
	p.reply(http.StatusOK)
	r.settled()
	r.following()
	r.advance(time.Hour)
	if urls, _ := r.following(); urls["g"] != old.URL {
		t.Fatalf("after a quiet hour: %v", urls)
	}

	r.d.retirer.mu.Lock() // no pass runs
	defer r.d.retirer.mu.Unlock()
	r.roll("shop", "v2", current.URL, "g")
	if err := r.RecordApplication(t.Context(), manifestOf("shop", "v2", current.URL, "g"), false); err != nil { // the last step of apply --prune
		t.Fatal(err)
	}
	if s, err := find(t.Context(), r.node, SubscriptionID("t", "g", wire.FollowDeployment)); s == nil || s.URL != current.URL {
		t.Errorf("after apply: %+v, %v", s, err)
	}
}

func TestNoManifestNamesTheDeploymentThatFollows(t *testing.T) {
	r := newRig(t)
	if err := r.RecordApplication(t.Context(), manifestOf("shop", wire.FollowDeployment, ""), false); err == nil || !strings.Contains(err.Error(), "reserved") {
		t.Error(err)
	}
}
