package region

import (
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire/forward"
)

func TestAgeIncludesForwarding(t *testing.T) {
	m, _ := new(Router).Wrap(&forward.Envelope{Topic: "t", Forwarding: 3 * time.Second}, proto.NewMessage{Key: "k"}, 0)
	got := http.Header{}
	d := &proto.Delivery{Headers: m.Headers}
	unwrap(d, ageOf(d, 57_000), got.Add)
	if got.Get(forward.HeaderAge) != "60000" || got.Get("Vqs-Idempotency-Key") != "k" || len(got) != 3 {
		t.Errorf("relocated with the headers %v", got)
	}
}
