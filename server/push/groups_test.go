package push

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func limitsOf(s proto.GroupSettings) string {
	return fmt.Sprintf("%d deliveries, park %t, %d in flight", s.MaxDeliveries, s.Park == settings.On, s.MaxConcurrency)
}

func TestDeletingASubscriptionKeepsTheGroupsOwnSettings(t *testing.T) {
	r := newRig(t)
	expect := func(when, want string) {
		t.Helper()
		if got := limitsOf(r.group("orders", "g").Settings); got != want {
			t.Errorf("%s: %s, want %s", when, got, want)
		}
	}
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: newEndpointServer(t).URL, MaxDeliveries: new(int64(3)), Park: settings.On})
	own := api.Settings{"maxConcurrency": 9, "maxDeliveries": 5, "park": true}
	if _, err := r.ChangeGroup(t.Context(), "orders", "g", own); err != nil {
		t.Fatal(err)
	}
	expect("with the subscription", "3 deliveries, park true, 9 in flight")
	if err := r.d.Delete(t.Context(), s.ID); err != nil {
		t.Fatal(err)
	}
	expect("without it", "5 deliveries, park true, 9 in flight")
}

func TestLeaderRemovesTheOverrideOfAnInterruptedDelete(t *testing.T) {
	r := newRig(t)
	s := r.create(wire.Subscription{Topic: "orders", ConsumerGroup: "g", URL: newEndpointServer(t).URL, MaxDeliveries: new(int64(3))})
	if _, err := apply(t.Context(), r.node, &proto.Document{Table: Table, Key: s.ID, Delete: true}); err != nil {
		t.Fatal(err)
	}
	until(t, "the override is removed", func() error {
		if g := r.group("orders", "g"); g.Layers != nil || g.Settings.MaxDeliveries != 0 {
			return fmt.Errorf("the group has %s", limitsOf(g.Settings))
		}
		return nil
	})
}
