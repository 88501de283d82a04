package push

import (
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

func TestRecordIsDeletedWithItsLastDeployment(t *testing.T) {
	r := newRig(t)
	for _, a := range []wire.Application{{Source: "shop", Deployments: []wire.ApplicationDeployment{{ID: "d"}}}, {Source: "shop", Prune: true}} {
		if err := r.RecordApplication(t.Context(), a, false); err != nil {
			t.Fatal(err)
		}
	}
	r.publish("t", "m", wire.HeaderDeployment, "d", "Vqs-Retention-Seconds", "200000")
	for days, want := range []int{1, 1, 0} {
		r.advance(24 * time.Hour)
		if c, err := load(t.Context(), r.node); err != nil || len(c.records) != want || len(c.subs) > 0 {
			t.Fatalf("after %d days: %+v, %v", days+1, c, err)
		}
	}
}
