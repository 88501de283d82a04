package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

var rejectedOrders = []string{"announced", "waiting 1", "waiting 2"}

// populateLevel9 adds rejected messages. The first one's notice fills the notices' topic, so the other notices wait.
func (d *dataset) populateLevel9(s *session) {
	x := d.expand
	s.call(x("PUT /v1/topics/$notices"), `{"depthMax":1,"retentionDefaultSeconds":604800}`)
	s.call(x("PUT /v1/topics/$rejected/groups/g"), x(`{"settings":{"maxDeliveries":5,"park":true,"deadLetterTopic":"$notices"}}`))
	for _, body := range rejectedOrders {
		s.publish(x("$rejected"), body, "Content-Type", "text/plain", "X-Tenant", "acme")
		path := x("/api/v3/topic/$rejected/consumer/g/lease/") + s.receive(x("$rejected"), "g", 1, nil)[0].Receipt
		s.ok("reject", s.http.Do(s.t.Context(), "PATCH", path, map[string]string{"Content-Type": "application/json", wire.HeaderReject: "1"},
			strings.NewReader(`{"release":true,"visibilityTimeoutSeconds":0,"reason":"no such address"}`)))
	}
	d.awaitNotices(s, 1)
	d.reads = append(d.reads, "GET /v1/topics/$rejected/groups", "GET /v1/topics/$rejected/groups/g/parked",
		"GET /v1/topics/$notices", "GET /v1/topics/$notices/messages")
}

func (d *dataset) awaitNotices(s *session, want int) {
	harness.Until(s.t, time.Minute, fmt.Sprint(want, " notices"), func() error {
		listed := decode[struct{ Messages []any }](s.t, s.call(d.expand("GET /v1/topics/$notices/messages"), ""))
		if len(listed.Messages) < want {
			return fmt.Errorf("there are %d", len(listed.Messages))
		}
		return nil
	})
}

// useLevel9 makes room for the waiting notices.
func (d *dataset) useLevel9(s *session) {
	s.call(d.expand("PATCH /v1/topics/$notices"), `{"depthMax":100}`)
	d.awaitNotices(s, len(rejectedOrders))
	var got, want []string
	notices, a := s.http.Receive(s.t.Context(), harness.Receive{
		Topic: d.expand("$notices"), Group: "g", Max: 10, Visibility: time.Hour, Multipart: true})
	s.ok("receive the notices", a)
	for i, delivery := range notices {
		n := decode[wire.DeadLetterNotice](s.t, delivery.Body)
		got = append(got, fmt.Sprintf("%s %s: %s", n.Payload, n.Reason, n.Error))
		if tenant := delivery.Header.Get("X-Tenant"); i > 0 && tenant != "acme" {
			s.t.Errorf("the notice of %s has the tenant %q", n.Payload, tenant)
		}
		s.ok("acknowledge", s.http.Ack(s.t.Context(), d.expand("$notices"), "g", delivery.Receipt))
	}
	for _, body := range rejectedOrders {
		want = append(want, fmt.Sprintf("%q rejected: no such address", body))
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("the notices are %q, want %q", got, want)
	}
}

// useLevel9Later checks that no notice was repeated, and that the dead letters are still there.
func (d *dataset) useLevel9Later(s *session) {
	s.drain(d.expand("$notices"), "g", nil)
	s.call(d.expand("POST /v1/topics/$rejected/groups/g/parked/redrive"), `{"all":true}`)
	s.drain(d.expand("$rejected"), "g", nil, rejectedOrders...)
}
