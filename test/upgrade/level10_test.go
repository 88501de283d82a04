package upgrade

import (
	"net/http"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// release ends a lease of the group g, with headers given as name, value pairs.
func (s *session) release(topic string, d harness.Delivery, body string, header ...string) {
	s.t.Helper()
	h := map[string]string{"Content-Type": "application/json"}
	for i := 0; i < len(header); i += 2 {
		h[header[i]] = header[i+1]
	}
	s.ok("release", s.http.Do(s.t.Context(), "PATCH", "/api/v3/topic/"+topic+"/consumer/g/lease/"+d.Receipt, h, strings.NewReader(body)))
}

// populateLevel10 adds a cancelled lease, a snooze, a first error, a suspect, and the dead letters of
// a group without settings, beside a group that keeps none.
func (d *dataset) populateLevel10(s *session) {
	x := d.expand
	jobs := x("$acted")
	next := func(body string) harness.Delivery {
		d.reads = append(d.reads, "GET /v1/topics/$acted/messages/"+s.publish(jobs, body))
		return s.receive(jobs, "g", 1, nil)[0]
	}
	s.call(x("PUT /v1/topics/$acted/groups/g"), `{"settings":{"maxDeliveries":3}}`)
	cancelled := next("cancelled")
	d.Cancelled = cancelled.Receipt
	s.call(x("POST /v1/topics/$acted/groups/g/messages/")+cancelled.ID+"/cancel", "")
	s.release(jobs, next("snoozed"), `{"release":true,"visibilityTimeoutSeconds":3600}`, "Tercet-Snooze", "1")
	s.release(jobs, next("failed twice"), `{"release":true,"visibilityTimeoutSeconds":0,"reason":"first"}`)
	s.release(jobs, s.receive(jobs, "g", 1, nil)[0], `{"release":true,"visibilityTimeoutSeconds":3600,"reason":"last"}`)

	s.publish(x("$fatal"), "kills its worker")
	for range 2 {
		ds, a := s.http.Receive(s.t.Context(), harness.Receive{Topic: x("$fatal"), Group: "g", Visibility: 30 * time.Second})
		s.ok("receive", a)
		if len(ds) != 1 {
			s.t.Fatalf("%d messages after an expired lease", len(ds))
		}
		s.call("POST /v1/clock/advance", `{"seconds":31,"waitSeconds":0}`)
	}

	s.call(x("PUT /v1/topics/$unread"), `{"retentionDefaultSeconds":60,"retentionMaxSeconds":604800}`)
	s.call(x("PUT /v1/topics/$unread/groups/g"), `{}`)
	s.call(x("PUT /v1/topics/$unread/groups/off"), `{"settings":{"park":false}}`)
	s.publish(x("$unread"), "never delivered")
	d.reads = append(d.reads, "GET /v1/topics/$acted/groups", "GET /v1/topics/$unread/groups", "GET /v1/topics/$unread/groups/g/parked")
}

func (d *dataset) useLevel10(s *session) {
	x := d.expand
	extend := s.http.Do(s.t.Context(), "PATCH", x("/api/v3/topic/$acted/consumer/g/lease/")+d.Cancelled,
		map[string]string{"Content-Type": "application/json"}, strings.NewReader(`{"visibilityTimeoutSeconds":60}`))
	if extend.Status == http.StatusOK || !strings.Contains(string(extend.Body), "cancelled") {
		s.t.Errorf("extending a cancelled lease: %v", extend)
	}
	s.drain(x("$acted"), "g", nil)

	ds, a := s.http.Receive(s.t.Context(), harness.Receive{Topic: x("$fatal"), Group: "g", Visibility: time.Hour, Multipart: true})
	if len(ds) != 1 || ds[0].Header.Get(wire.HeaderRunAlone) != "true" {
		s.t.Errorf("want a suspect: %+v, %v", ds, a)
	}

	s.drain(x("$unread"), "off", nil)
	s.call(x("POST /v1/topics/$unread/groups/g/parked/redrive"), `{"all":true}`)
	s.drain(x("$unread"), "g", nil, "never delivered")
}

func (d *dataset) useLevel10Later(s *session) {
	s.drain(d.expand("$acted"), "g", nil, "failed twice", "snoozed") // a last delivery leads its batch
}
