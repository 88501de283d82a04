package doctor

import (
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
)

func TestHungHandlers(t *testing.T) {
	for name, test := range map[string]struct {
		state               string
		inflight            int
		running, stuckAfter time.Duration
		want                bool
	}{
		"slow jobs that finish":       {"growing", 5, 2 * time.Minute, StuckAfter, false},
		"one of many hangs":           {"draining", 5, StuckAfter, StuckAfter, true},
		"all hang":                    {"stalled", 5, 2 * time.Minute, StuckAfter, true},
		"all hang, and none is found": {"stalled", 5, 0, StuckAfter, true},
		"no consumer":                 {"stalled", 0, 0, StuckAfter, false},
		"just delivered":              {"steady", 1, time.Second, 0, false},
	} {
		a := api.GroupActivity{State: test.state, Inflight: test.inflight}
		a.OldestRunning.Seconds = test.running.Seconds()
		if got := isHung(&a, test.stuckAfter); got != test.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
