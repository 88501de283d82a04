package region_test

import (
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

func TestKeysAndHolds(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	// One connection, on which the server reuses what it has parsed from identical headers.
	away.client.Transport = &http.Transport{MaxConnsPerHost: 1}
	defer away.client.CloseIdleConnections()
	home.manage("PUT", "/v1/topics/keyed/groups/ordered", `{"settings":{"ordered":true}}`)
	holdLocally := func() {
		t.Helper()
		away.do("", "POST", "/api/v3/topic/held", strings.NewReader("held"), wire.HeaderHoldGroup, "g").want(201, `"status":"held"`)
	}
	large := strings.Repeat("x", limits.MessageBytesMax+1)
	publish := func(status int, result, hold string) {
		t.Helper()
		away.send("", "keyed", "a", wire.HeaderKey, "a").want(status, "")
		away.send("", "keyed", "b"+large, wire.HeaderKey, "b").want(status, "")
		batch := wire.AppendFrame(wire.AppendFrame(nil, []byte("tercet-key: c\n"), []byte("c")), nil, []byte("d"))
		away.send("", "keyed/batch", string(batch), "Content-Type", wire.MediaBatch, wire.HeaderKey, "d").want(200, result)
		away.send("", "coalescing", "k", wire.HeaderConcurrencyKey, "k").want(status, "")
		away.batch("coalescing", wire.HeaderConcurrencyKey+": k\n", "k").want(200, result)

		away.send("", "keyed", "no", wire.HeaderKey, "a", wire.HeaderConcurrencyKey, "b").want(400, "one key")
		away.send("", "keyed/batch", string(batch), "Content-Type", wire.MediaBatch, wire.HeaderHoldGroup, "g").want(400, "invalid_header")
		holdLocally()
		away.send("", "held", "held", wire.HeaderHoldGroup, "g").want(status, hold)
		holdLocally()
	}
	publish(201, "sent", `"status":"held"`)
	home.stop()
	publish(202, "deferred", deferred)
	away.do("", "GET", outbox+"/groups/g", nil).want(404, "")
	home.start()
	away.awaitRelocation(0)

	keys := func(topic, group, header string) (keys string) {
		t.Helper()
		for _, m := range home.receive(topic, group) {
			keys += m.Headers[header]
			if m.Headers[header] != string(m.Body[:1]) || len(m.Headers) != 1 {
				t.Errorf("message %.5s has the headers %v", m.Body, m.Headers)
			}
		}
		return keys
	}
	if plain, ordered := keys("keyed", "plain", proto.HeaderKey), keys("keyed", "ordered", proto.HeaderKey); plain != "abcdabcd" || ordered != "abcd" {
		t.Errorf("a plain group received the keys %q, and an ordered one %q", plain, ordered)
	}
	if got := keys("coalescing", "g", proto.HeaderConcurrencyKey); got != "k" {
		t.Errorf("received the concurrency keys %q, want one message that covers the others", got)
	}
	home.wantBodies("held", "held held")
}

func TestHoldIsSettledThroughTheNeighbour(t *testing.T) {
	t.Parallel()
	home, away := pair(t, func(home, away *site) {
		home.setTokens("worker=publish,receive", "producer=publish", "cle1=region")
		away.cfg.Failover.TokenFiles = []string{"iad1=" + file(t, secretOf("cle1"))}
	})
	hold := func() string {
		t.Helper()
		sent := decode[wire.SentHeld](away.send("worker", "t", "x", wire.HeaderHoldGroup, "g").want(201, `"held"`))
		return "/regions/iad1/api/v3/topic/t/consumer/g/lease/" + sent.Hold.ReceiptHandle
	}
	lease := hold()
	away.do("worker", "PATCH", lease+"/visibility", strings.NewReader(`{"visibilityTimeoutSeconds":600}`), "Content-Type", wire.MediaJSON).want(200, "success")
	away.do("", "DELETE", lease, nil).want(401, "")
	away.do("producer", "DELETE", lease, nil).want(403, "")
	away.do("worker", "DELETE", lease, nil).want(204, "")
	home.manage("GET", "/v1/topics/t/groups/g", "").want(200, `"acknowledged":1`)

	lease = hold()
	home.stop()
	away.awaitState(wire.NeighbourDown)
	away.do("worker", "DELETE", lease, nil).want(503, "region_unavailable")
}
