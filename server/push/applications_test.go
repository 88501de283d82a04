package push

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

func TestRecordIsDeletedWithItsLastDeployment(t *testing.T) {
	r := newRig(t)
	for _, a := range []wire.Application{{Source: "shop", Deployments: []wire.ApplicationDeployment{{ID: "d"}}}, {Source: "shop", Prune: true}} {
		if err := r.RecordApplication(t.Context(), a, false); err != nil {
			t.Fatal(err)
		}
	}
	r.publish("t", "m", wire.HeaderDeployment, "d", "Vqs-Retention-Seconds", "200000")
	for days, want := range []int{1, 1, 0} {
		r.advance(24 * time.Hour)
		if c, err := load(t.Context(), r.node); err != nil || len(c.records) != want || len(c.subs) > 0 {
			t.Fatalf("after %d days: %+v, %v", days+1, c, err)
		}
	}
}

// The first deployment lacks the triggers of two new topics, and the second has one of them.
func TestTopicWithoutAGroupCountsAnApplicationsLosses(t *testing.T) {
	r := newRig(t)
	record := func(d wire.ApplicationDeployment) {
		if err := r.RecordApplication(t.Context(), wire.Application{Source: "shop", Deployments: []wire.ApplicationDeployment{d}}, false); err != nil {
			t.Fatal(err)
		}
	}
	check := func(topic, want string) {
		t.Helper()
		a, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryGroups, Topic: topic, Max: 10})
		got := ""
		for _, g := range a.Groups {
			got += fmt.Sprintf("%s: %d ready, %d lost", g.Name, g.Ready, g.Lost.Total())
		}
		if err != nil || got != want {
			t.Errorf("%s has %q, want %q: %v", topic, got, want, err)
		}
	}
	record(wire.ApplicationDeployment{ID: "first"})
	r.publish("mail", "m", wire.HeaderDeployment, "first", "Vqs-Retention-Seconds", "60")
	r.publish("mail", "m", wire.HeaderDeployment, "first")
	r.publish("later", "m", wire.HeaderDeployment, "first", "Vqs-Retention-Seconds", "600", "Vqs-Delay-Seconds", "60")
	r.publish("other", "m", wire.HeaderDeployment, "unknown")
	r.advance(2 * time.Minute)
	r.advance(time.Hour)
	check("mail", inventory.UnroutedGroup+": 1 ready, 1 lost")
	check("later", inventory.UnroutedGroup+": 0 ready, 1 lost")
	check("other", "")
	if left, err := r.d.Drained(t.Context(), "first"); err != nil || !left.Drained || len(left.Unrouted) != 1 {
		t.Errorf("the first deployment has %+v, %v", left, err)
	}

	url := newEndpointServer(t).URL
	record(wire.ApplicationDeployment{ID: "second", Routes: []wire.ApplicationRoute{{Topic: "mail", ConsumerGroup: "g", Endpoint: url}}})
	r.create(wire.Subscription{Topic: "mail", ConsumerGroup: "g", URL: url, DeploymentID: "second", Source: "shop"})
	if _, err := apply(t.Context(), r.node, &proto.GroupSet{Topic: "mail", Group: inventory.UnroutedGroup, Create: true}); !missing(err) {
		t.Errorf("a late creation: %v", err)
	}
	check("mail", "g: 1 ready, 1 lost")
	r.advance(24 * time.Hour)
	check("mail", "g: 0 ready, 2 lost")
}

func TestTopicWithoutAGroupIsFoundOnTheRealClock(t *testing.T) {
	testenv.Integration(t)
	r := newRig(t)
	if err := r.RecordApplication(t.Context(), wire.Application{Source: "shop", Deployments: []wire.ApplicationDeployment{{ID: "d"}}}, false); err != nil {
		t.Fatal(err)
	}
	r.publish("t", "m", wire.HeaderDeployment, "d")
	// A minute is the shortest retention.
	if err := testenv.Poll(time.Minute, func() error {
		_, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: inventory.UnroutedGroup, Max: 1})
		return err
	}); err != nil {
		t.Error(err)
	}
}

// Otherwise the clock could pass the whole quiet period before it has begun.
func TestVirtualClockStopsAfterALateHandOver(t *testing.T) {
	r := newRig(t)
	url := newEndpointServer(t).URL
	for _, id := range []string{"old", "new"} {
		d := wire.ApplicationDeployment{ID: id, Routes: []wire.ApplicationRoute{{Topic: "t", ConsumerGroup: "g", Endpoint: url}}}
		if err := r.RecordApplication(t.Context(), wire.Application{Source: "shop", Prune: true, Deployments: []wire.ApplicationDeployment{d}}, false); err != nil {
			t.Fatal(err)
		}
	}
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: url, DeploymentID: "new", Source: "shop", Paused: true})
	r.advance(time.Hour)
	r.publish("t", "late", wire.HeaderDeployment, "old")
	if next, err := r.d.retirer.pass(t.Context()); err != nil || next != time.Minute {
		t.Errorf("the next stop is in %v: %v", next, err)
	}
}
