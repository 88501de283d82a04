package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

func TestLostMessagesAreReported(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	m.do(200, "PUT", "/v1/topics/orders/groups/g", `{"settings":{"maxDeliveries":1,"park":false}}`, nil)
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
	override := &proto.GroupOverride{Topic: "orders", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 3, Park: settings.On}}
	if _, err := node.Propose(t.Context(), raft.Proposal{Command: override.AppendTo(nil)}); err != nil {
		t.Fatal(err)
	}
	var g wire.Group
	manager{t, base}.do(200, "PATCH", "/v1/topics/orders/groups/g", `{"maxDeliveries":5,"park":true}`, &g)
	if own, asked := g.OwnSettings, g.SubscriptionSettings; own == nil || asked == nil || own.MaxDeliveries != 5 || own.Park != settings.On || asked.MaxDeliveries != 3 || g.Settings.MaxDeliveries != 3 {
		t.Errorf("effective %+v, own %+v, of subscriptions %+v", g.Settings, own, asked)
	}
}

func TestDeadLettersAreSearchedWhileKept(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	sendMessage(t, base, "orders", []byte("expired"), wire.HeaderRetention, "600")
	m.do(200, "PUT", "/v1/topics/orders/groups/g", `{"start":{"at":"end"},"settings":{"maxDeliveries":1,"parkedRetentionSeconds":7200}}`, nil)
	m.do(200, "PUT", "/v1/topics/orders/groups/other", `{}`, nil)
	for i, retention := range []string{"600", "3600", "600"} {
		sendMessage(t, base, "orders", fmt.Append(nil, "dead", i), wire.HeaderRetention, retention)
		bodiesOf(t, base, "orders", "g")
	}
	sendMessage(t, base, "orders", []byte("live"))
	search := func(query, want string) {
		t.Helper()
		var bodies []string
		for from, more := uint64(0), true; more; {
			var page wire.Messages
			m.do(200, "GET", fmt.Sprintf("/v1/topics/orders/messages?from=%d&%s", from, query), "", &page)
			for _, found := range page.Messages {
				bodies = append(bodies, string(found.Body))
			}
			from, more = page.Next, page.Next != 0
		}
		if got := strings.Join(bodies, " "); got != want {
			t.Errorf("%s: %q, want %q", query, got, want)
		}
	}
	for range 2 {
		m.advance(40 * time.Minute)
		search("limit=1", "dead0 dead1 dead2 live")
		search("text=dead2", "dead2")
		search("text=dead&group=g&state=parked", "dead0 dead1 dead2")
	}
	search("group=other", "live")
	m.advance(time.Hour)
	search("", "live")
}
