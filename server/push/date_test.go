package push

import (
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

func TestSubscriptionTakesTheClustersDate(t *testing.T) {
	r := newRig(t)
	r.advance(48 * time.Hour)
	s := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: newEndpointServer(t).URL})
	for _, text := range []string{s.CreatedAt, s.ChangedAt} {
		if at, err := time.Parse(time.RFC3339, text); err != nil || time.Until(at) < 47*time.Hour {
			t.Errorf("%s is not two days ahead: %v", text, err)
		}
	}
}
