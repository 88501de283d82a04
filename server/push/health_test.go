package push

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

func TestHealth(t *testing.T) {
	now := time.Now()
	for results, want := range map[string]bool{
		".xxxxxxxxx":                            false,
		".xxxxxxxxxx":                           true,
		".xxxxxxxxxx.":                          false,
		strings.Repeat(".", 900) + "xxxxxxxxxx": true,
		strings.Repeat("xxx.", 10):              true,
		strings.Repeat("x..", 40):               false,
		strings.Repeat("x", 900) + "....":       true,
		strings.Repeat("x", 900) + ".....":      false,
		strings.Repeat("x", 90) + ".....x":      false,
	} {
		var h health
		for _, c := range results {
			h.note(c == 'x', now)
		}
		if h.failing() != want {
			t.Errorf("failing is %v after %s", !want, results)
		}
		if later := h.asOf(now.Add(healthExpiry + time.Second)); later.failing() {
			t.Errorf("%s did not expire", results)
		}
	}
}

func TestStateFollowsRecentResults(t *testing.T) {
	for name, failure := range map[string]struct {
		status int
		inline int64
	}{"handler errors": {500, 100}, "messages that are not fetched": {200, 0}} {
		t.Run(name, func(t *testing.T) {
			r, app := newRig(t), newEndpointServer(t)
			sub := r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, MaxDeliveries: new(int64(1)), InlineBytesMax: new(failure.inline)})
			requests := uint64(0)
			serve := func(n int, succeed bool, want string) {
				t.Helper()
				for range n {
					r.publish("t", "x")
					if p := app.next(); succeed {
						if failure.inline == 0 {
							r.receiveID("t", "g", p.id())
						}
						p.reply(200)
					} else {
						p.reply(failure.status)
					}
				}
				requests += uint64(n)
				until(t, "the state "+want, func() error {
					s, err := r.Subscription(t.Context(), sub.ID)
					if err != nil || s.State == nil || s.State.Requests != requests || s.State.State != want || s.State.Breaker != "closed" {
						return fmt.Errorf("%+v, %w", s.State, err)
					}
					return nil
				})
			}
			serve(1, true, "active")
			serve(failingStreak, false, "failing")
			serve(1, true, "active")
		})
	}
}
