package gateway

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

func TestReject(t *testing.T) {
	testenv.Integration(t)
	target := Target{Addr: redistest.Start(t).Addr()}
	plain, a := open(t, Options{Target: target, Park: settings.Off}), open(t, Options{Target: target, MaxDeliveries: 3, Park: settings.On})
	const lease, release = "/api/v3/topic/t/consumer/g/lease/", `{"visibilityTimeoutSeconds":0,"release":true,"reason":"no such order"}`
	deadLetter := func() wire.ParkedMessage {
		t.Helper()
		var list wire.Parked
		body := a.status(200, a.call("GET", "/v1/topics/t/groups/g/parked", "")).body
		if json.Unmarshal([]byte(body), &list) != nil || len(list.Messages) != 1 {
			t.Fatal(body)
		}
		return list.Messages[0]
	}
	a.send("t", "x", "Vqs-Retention-Seconds", "3600")
	plain.status(200, plain.call("PATCH", lease+plain.one("t", "g", "x").Receipt, release, wire.HeaderReject, "1"))
	a.status(200, a.call("PATCH", lease+a.one("t", "g", "x").Receipt, release, wire.HeaderReject, "1"))
	a.none("t", "g")
	d := deadLetter()
	expires, _ := time.Parse(time.RFC3339, d.ExpiresAt)
	if d.Reason != "rejected" || d.LastError != "no such order" || time.Until(expires) < 167*time.Hour {
		t.Errorf("%+v", d)
	}

	a.status(200, a.call("POST", "/v1/topics/t/groups/g/parked/redrive", `{"all":true}`, "Content-Type", "application/json"))
	for range 3 {
		a.extend(200, "t", "g", a.one("t", "g", "x").Receipt, 0)
	}
	if d := deadLetter(); d.Reason != "released" {
		t.Errorf("after a redrive: %+v", d)
	}

	for method, body := range map[string]string{"PATCH": `{"deadLetterTopic":"f"}`, "PUT": `{"settings":{"deadLetterTopic":"f"}}`} {
		got := a.call(method, "/v1/topics/t/groups/g", body, "Content-Type", "application/json").body
		if !strings.Contains(got, "the gateway does not support deadLetterTopic") {
			t.Errorf("%s: %s", method, got)
		}
	}
}
