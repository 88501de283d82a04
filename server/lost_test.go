package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

func TestLostMessagesAreReported(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	m.do(200, "PUT", "/v1/topics/orders/groups/g", `{"settings":{"maxDeliveries":1}}`, nil)
	sendMessage(t, base, "orders", []byte("fails"))
	bodiesOf(t, base, "orders", "g")
	for range 2 {
		sendMessage(t, base, "orders", []byte("expires"), wire.HeaderRetention, "60")
	}
	m.advance(2 * time.Minute)
	if g := m.group("orders", "g"); g.Lost != 3 || fmt.Sprint(g.LostByReason) != "map[expired:2 max_deliveries:1]" || !isoTime.MatchString(g.LastLostAt) {
		t.Errorf("the group is %+v", g)
	}
	metrics := string(m.do(200, "GET", "/metrics/topics?match=orders", "", nil).body)
	for reason, n := range map[string]int{"expired": 2, "max_deliveries": 1, "purged": 0} {
		if line := fmt.Sprintf("tercet_group_lost_total{group=\"g\",reason=%q,topic=\"orders\"} %d\n", reason, n); !strings.Contains(metrics, line) {
			t.Errorf("the metrics lack %s", line)
		}
	}
}

// PATCH changes a group's own settings, also to a value that its subscriptions already ask for.
func TestOwnSettingsUnderAnOverride(t *testing.T) {
	node := newNode(t)
	_, base := start(t, Options{Backend: node})
	override := &engine.GroupOverride{Topic: "orders", Group: "g", Settings: &engine.GroupSettings{MaxDeliveries: 3, Park: true}}
	if _, err := node.Propose(t.Context(), raft.Proposal{Command: override.AppendTo(nil)}); err != nil {
		t.Fatal(err)
	}
	var g wire.Group
	manager{t, base}.do(200, "PATCH", "/v1/topics/orders/groups/g", `{"maxDeliveries":5,"park":true}`, &g)
	if own, asked := g.OwnSettings, g.SubscriptionSettings; own == nil || asked == nil || own.MaxDeliveries != 5 || !own.Park || asked.MaxDeliveries != 3 || g.Settings.MaxDeliveries != 3 {
		t.Errorf("effective %+v, own %+v, of subscriptions %+v", g.Settings, own, asked)
	}
}
