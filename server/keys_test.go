package server

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

func TestOrderedGroup(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	m := manager{t, base}
	m.do(400, "PUT", "/v1/topics/t/groups/g", `{"settings":{"ordered":true,"keyConcurrency":2}}`, nil)
	m.do(400, "PUT", "/v1/topics/t/groups/g", `{"settings":{"keyConcurrency":-1}}`, nil)
	m.do(200, "PUT", "/v1/topics/t/groups/g", `{"settings":{"ordered":true}}`, nil)
	sendMessage(t, base, "t", []byte("a1"), wire.HeaderKey, "a")
	// The request's key is the default of a batch.
	batch := wire.AppendFrame(wire.AppendFrame(nil, nil, []byte("a2")), []byte("tercet-key: b\n"), []byte("b1"))
	expect(t, call(t, "POST", base+"/api/v3/topic/t/batch", batch, "Content-Type", wire.MediaBatch, wire.HeaderKey, "a"), 200, "")

	got := receiveMessages(t, base, "t", "g", wire.MediaMultipart, wire.HeaderMaxMessages, "10")
	if len(got) != 2 || string(got[0].body) != "a1" || got[0].head["tercet-key"] != "a" || string(got[1].body) != "b1" {
		t.Fatalf("received %q", got)
	}
	first := lease(base, "t", "g", got[0].head["vqs-receipt-handle"])
	expect(t, call(t, "PATCH", first, []byte(`{"visibilityTimeoutSeconds":60,"release":true,"reason":"locked"}`)), 200, "")
	var keys wire.GroupKeys
	m.do(200, "GET", "/v1/topics/t/groups/g/keys", "", &keys)
	if keys.Total != 2 || len(keys.Busiest) != 2 || keys.Busiest[0].Key != "a" || len(keys.Blocked) != 1 || keys.Blocked[0].State != "failing" ||
		keys.Blocked[0].LastError != "locked" || keys.Blocked[0].MessageID != got[0].head["vqs-message-id"] {
		t.Errorf("keys %+v", keys)
	}
	if got := bodiesOf(t, base, "t", "plain"); got != "a1 a2 b1" {
		t.Errorf("a plain group received %q", got)
	}
	m.do(200, "PATCH", "/v1/topics/t/groups/g", `{"ordered":false}`, nil)
	if got := bodiesOf(t, base, "t", "g"); got != "a2" {
		t.Errorf("without order the group received %q", got)
	}
}

func TestHoldCoalescingAndHandoff(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	hold := func() wire.Hold {
		var sent wire.SentHeld
		r := call(t, "POST", base+"/api/v3/topic/t", []byte("x"), wire.HeaderHoldGroup, "g", wire.HeaderConcurrencyKey, "k")
		if err := json.Unmarshal(r.body, &sent); err != nil || r.status != http.StatusCreated {
			t.Fatalf("%v: %v", r, err)
		}
		return sent.Hold
	}
	held := lease(base, "t", "g", hold().ReceiptHandle)
	if h := hold(); h.Status != "coalesced" {
		t.Errorf("the second hold: %+v", h)
	}
	r := call(t, "DELETE", held, nil)
	expect(t, r, 409, "concurrency_coalesced_pending")
	if r.header.Get(wire.HeaderCoalesced) != "1" || r.header.Get(wire.HeaderErrorCode) != r.code() {
		t.Errorf("headers %v", r.header)
	}
	expect(t, call(t, "DELETE", held, nil, wire.HeaderIfCoalesced, "1"), 204, "")

	held = lease(base, "t", "g", hold().ReceiptHandle)
	for _, c := range [][2]string{{"5", "not_immediate"}, {"0", "accepted"}} {
		r := call(t, "PATCH", held, []byte(`{"visibilityTimeoutSeconds":`+c[0]+`}`), wire.HeaderHandoff, "1")
		if got := r.header.Get(wire.HeaderHandoff); got != c[1] {
			t.Errorf("a handoff after %s s: %q, %v", c[0], got, r)
		}
	}
	if got := receiveMessages(t, base, "t", "g", wire.MediaMultipart); len(got) != 1 || got[0].head["vqs-experimental-handoff-count"] != "1" {
		t.Errorf("received %q", got)
	}

	for _, headers := range [][]string{
		{wire.HeaderKey, ""}, {wire.HeaderKey, strings.Repeat("k", 257)}, {wire.HeaderKey, "a", wire.HeaderConcurrencyKey, "b"},
		{wire.HeaderHoldVisibility, "30"}, {wire.HeaderHoldGroup, "g", wire.HeaderDelay, "5"},
		{wire.HeaderHoldGroup, "g", wire.HeaderHoldVisibility, "61", wire.HeaderRetention, "60"},
	} {
		expect(t, call(t, "POST", base+"/api/v3/topic/t", []byte("x"), headers...), 400, "invalid_header")
	}
}

// keyedRequests sends each request that only a cluster supports, and returns the responses by name.
func keyedRequests(t *testing.T, base string) map[string]reply {
	url := base + "/api/v3/topic/t"
	out := map[string]reply{"a setting": call(t, "PUT", base+"/v1/topics/t/groups/fair", []byte(`{"settings":{"fair":true}}`))}
	sendMessage(t, base, "t", []byte("x"))
	held := lease(base, "t", "g", receiveMessages(t, base, "t", "g", wire.MediaMultipart)[0].head["vqs-receipt-handle"])
	out["a handoff"] = call(t, "PATCH", held, []byte(`{"visibilityTimeoutSeconds":0}`), wire.HeaderHandoff, "1")
	out["a list of keys"] = call(t, "GET", base+"/v1/topics/t/groups/g/keys", nil)
	for _, header := range []string{wire.HeaderKey, wire.HeaderConcurrencyKey, wire.HeaderHoldGroup} {
		out[header] = call(t, "POST", url, []byte("x"), header, "g")
	}
	return out
}

func TestGatewayRefusesKeys(t *testing.T) {
	_, base := start(t, Options{Backend: struct{ Backend }{newNode(t)}})
	for name, r := range keyedRequests(t, base) {
		if r.status != 501 || !strings.Contains(string(r.body), "the gateway does not support") {
			t.Errorf("%s: %v", name, r)
		}
	}
	for _, header := range []string{wire.HeaderKey, wire.HeaderConcurrencyKey} {
		r := call(t, "POST", base+"/api/v3/topic/t/batch", wire.AppendFrame(nil, []byte(header+": k\n"), nil), "Content-Type", wire.MediaBatch)
		if !strings.Contains(string(r.body), `"code":"unsupported"`) {
			t.Errorf("a batch with %s: %v", header, r)
		}
	}
}

// atLevel is a node that has applied less of the log than its leader.
type atLevel struct {
	*raft.Node
	level uint32
}

func (a atLevel) FeatureLevel() uint32 { return a.level }

func TestNodeThatReplaysAnOldLogRefusesNothing(t *testing.T) {
	_, base := start(t, Options{Backend: atLevel{newNode(t), feature.Oldest - 1}})
	for name, r := range keyedRequests(t, base) {
		if r.status/100 != 2 {
			t.Errorf("%s: %v", name, r)
		}
	}
}

func TestNodeThatHasNotJoinedIsNoGateway(t *testing.T) {
	_, base := start(t, Options{Backend: atLevel{newNode(t), 0}})
	expect(t, call(t, "POST", base+"/api/v3/topic/t", []byte("x"), wire.HeaderKey, "k"), 429, "no_leader")
}

func TestLatin1AndUTF8AreOneKey(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	manager{t, base}.do(200, "PUT", "/v1/topics/t/groups/g", `{"settings":{"ordered":true}}`, nil)
	sendMessage(t, base, "t", []byte("first"), wire.HeaderKey, "caf\xe9", wire.HeaderIdempotencyKey, "n\xb01")
	batch := wire.AppendFrame(wire.AppendFrame(nil, []byte("vqs-idempotency-key: n°1\n"), []byte("duplicate")), []byte("tercet-key: café\n"), []byte("second"))
	expect(t, call(t, "POST", base+"/api/v3/topic/t/batch", batch, "Content-Type", wire.MediaBatch), 200, "")
	sendMessage(t, base, "other", nil, wire.HeaderKey, strings.Repeat("\xe9", 256))

	got := receiveMessages(t, base, "t", "g", wire.MediaMultipart, wire.HeaderMaxMessages, "10")
	if len(got) != 1 || got[0].head["tercet-key"] != "café" {
		t.Errorf("an ordered group received %q", got)
	}
	if got := bodiesOf(t, base, "t", "plain"); got != "first second" {
		t.Errorf("a plain group received %q", got)
	}
}
