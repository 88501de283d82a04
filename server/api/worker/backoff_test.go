package worker

import (
	"maps"
	"net/http"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func TestBackoffHasJitter(t *testing.T) {
	for _, c := range []struct {
		delivery api.Delivery
		want     []time.Duration
	}{
		{api.Delivery{Count: 1}, []time.Duration{1}},
		{api.Delivery{Count: 4}, []time.Duration{6, 7, 8}},
		{api.Delivery{Count: 9, Header: http.Header{wire.HeaderHandoffCount: {"6"}}}, []time.Duration{3, 4}},
		{api.Delivery{Count: 40, Header: http.Header{wire.HeaderAttempt: {"2"}}}, []time.Duration{2}},
	} {
		seen := map[time.Duration]bool{}
		for range 1000 {
			seen[Backoff(&c.delivery)/time.Second] = true
		}
		if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, c.want) {
			t.Errorf("%+v: %d seconds, want %d", c.delivery, got, c.want)
		}
	}
}
