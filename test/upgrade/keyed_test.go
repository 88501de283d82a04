package upgrade

import (
	"net/http"
	"strings"
	"time"

	"tercet.dev/tercet/test/harness"
)

// populateKeyed creates the state of message keys: order, turns, coalescing, a handoff and a hold.
func (d *dataset) populateKeyed(s *session) {
	x := d.expand
	publish := func(topic string, bodies ...string) {
		for _, body := range bodies {
			s.publish(x(topic), body, "Tercet-Key", body[:1])
		}
	}
	s.call(x("PUT /v1/topics/$ordered/groups/g"), `{"settings":{"ordered":true}}`)
	publish("$ordered", "a1", "a2", "b1", "b2")
	s.ok("acknowledge b1", s.http.Ack(s.t.Context(), x("$ordered"), "g", s.receive(x("$ordered"), "g", 2, nil)[1].Receipt))

	s.call(x("PUT /v1/topics/$fair/groups/g"), `{"settings":{"fair":true,"keyConcurrency":2}}`)
	publish("$fair", "a1", "a2", "a3", "b1", "b2")
	s.ok("acknowledge a1", s.http.Ack(s.t.Context(), x("$fair"), "g", s.receive(x("$fair"), "g", 1, nil)[0].Receipt))

	s.publish(x("$coalesced"), "holder", concurrencyKey, "k")
	d.Holder = s.receive(x("$coalesced"), "g", 1, nil)[0].Receipt
	s.publish(x("$coalesced"), "covered", concurrencyKey, "k")
	s.drain(x("$coalesced"), "g", nil)

	s.publish(x("$handed"), "handed off")
	s.ok("hand off", s.http.Do(s.t.Context(), "PATCH", x("/api/v3/topic/$handed/consumer/g/lease/")+s.receive(x("$handed"), "g", 1, nil)[0].Receipt,
		map[string]string{"Content-Type": "application/json", "Vqs-Experimental-Handoff": "1"}, strings.NewReader(`{"visibilityTimeoutSeconds":0}`)))

	s.publish(x("$held"), "held", "Vqs-Hold-Consumer-Group", "g", "Vqs-Hold-Visibility-Timeout-Seconds", "3600")
}

const concurrencyKey = "Vqs-Experimental-Concurrency-Key"

// useKeyed checks that state while its leases last.
func (d *dataset) useKeyed(s *session) {
	x := d.expand
	s.drain(x("$ordered"), "g", nil, "b2")
	s.drain(x("$fair"), "g", nil, "b1", "a2", "b2", "a3")
	if a := s.http.Ack(s.t.Context(), x("$coalesced"), "g", d.Holder); a.Status != http.StatusConflict || a.Header.Get("Vqs-Experimental-Coalesced") != "1" {
		s.t.Errorf("acknowledge the holder of %s: %v, want 409 and one coalesced message", x("$coalesced"), a)
	}
	got, _ := s.http.Receive(s.t.Context(), harness.Receive{Topic: x("$handed"), Group: "g", Visibility: time.Hour, Multipart: true})
	if len(got) != 1 || got[0].Header.Get("Vqs-Experimental-Handoff-Count") != "1" {
		s.t.Errorf("%s delivered %v, want a message with one handoff", x("$handed"), got)
	}
	s.drain(x("$held"), "g", nil)
}

// useKeyedAfterLeases checks it once they have expired.
func (d *dataset) useKeyedAfterLeases(s *session) {
	s.drain(d.expand("$ordered"), "g", nil, "a1", "a2")
	s.drain(d.expand("$coalesced"), "g", nil, "holder")
	s.drain(d.expand("$held"), "g", nil, "held")
}
