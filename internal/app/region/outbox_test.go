package region

import (
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
)

func TestAgeIncludesForwarding(t *testing.T) {
	m := (&Envelope{Topic: "t", Forwarding: 3 * time.Second}).Wrap(engine.NewMessage{Key: "k"})
	got := http.Header{}
	d := &engine.Delivery{Headers: m.Headers}
	unwrap(d, ageOf(d, 57_000), got.Add)
	if got.Get(HeaderAge) != "60000" || got.Get("Vqs-Idempotency-Key") != "k" || len(got) != 3 {
		t.Errorf("relocated with the headers %v", got)
	}
}
