package push

import (
	"reflect"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestMergeStates(t *testing.T) {
	const early, late = "2030-01-01T00:00:01.000Z", "2030-01-01T00:00:02.000Z"
	a := &wire.SubscriptionState{State: "blocked", BlockedReason: "full", Breaker: "closed", Inflight: 1, Limit: 16, Topics: 1, Requests: 3, Succeeded: 2, Failed: 1,
		LastError: "x", LastErrorAt: early, LastPushAt: late, OldestPushAt: late, RecentErrors: &wire.PushErrors{{Error: "x", At: early, Count: 1}}}
	b := &wire.SubscriptionState{State: "failing", Breaker: "open", OpenSince: early, NextProbe: late, Stalled: 1, Limit: 1, Requests: 3, Failed: 3,
		LastError: "y", LastErrorAt: late, LastPushAt: early, OldestPushAt: early, RecentErrors: &wire.PushErrors{{Error: "y", At: late, Count: 1}, {Error: "x", At: early, Count: 2}}}
	want := &wire.SubscriptionState{State: "failing", Breaker: "open", OpenSince: early, NextProbe: late, Inflight: 1, Stalled: 1, Limit: 17, Topics: 1, Requests: 6, Succeeded: 2, Failed: 4,
		LastError: "y", LastErrorAt: late, LastPushAt: late, OldestPushAt: early, RecentErrors: &wire.PushErrors{{Error: "y", At: late, Count: 1}, {Error: "x", At: early, Count: 3}}}
	idle := &wire.SubscriptionState{State: "active", Breaker: "closed", Limit: 16}
	for i, c := range [][3]*wire.SubscriptionState{{a, b, want}, {b, a, want}, {a, idle, a}, {idle, a, a}, {nil, idle, idle}, {idle, nil, idle}, {}} {
		if got := mergeStates(c[0], c[1]); !reflect.DeepEqual(got, c[2]) {
			t.Errorf("case %d: %+v, want %+v", i, got, c[2])
		}
	}
}
