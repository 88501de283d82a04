package pushwatch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

func TestEveryFailureIsPrintedOrCounted(t *testing.T) {
	for name, test := range map[string]struct{ causes, lines int }{"one cause": {1, 2}, "many causes": {20, causesMax + 1}} {
		var lines []string
		w := watcher{note: func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }}
		var state wire.SubscriptionState
		now := time.Now()
		poll := func() {
			now = now.Add(pollInterval)
			w.observe([]wire.Subscription{{ID: "healthy", URL: "u", State: new(wire.SubscriptionState)}, {ID: "failing", URL: "u", State: &state}}, now)
		}
		for i := range 100 {
			if i < 20 {
				state.Failed += 50
				state.RecentErrors = &wire.PushErrors{{Error: fmt.Sprint("HTTP 500: order ", i%test.causes), Count: state.Failed}}
			}
			poll()
		}
		text := strings.Join(lines, "\n")
		if len(lines) != test.lines || strings.Count(text, "fix the handler") != 1 ||
			!strings.HasSuffix(text, fmt.Sprintf(": %d more failed", 1000-(test.lines-1))) {
			t.Errorf("%s:\n%s", name, text)
		}

		lines, state = nil, wire.SubscriptionState{Failed: 1, RecentErrors: &wire.PushErrors{{Error: "HTTP 404", Count: 1}}}
		for range 100 {
			poll()
		}
		if len(lines) != 1 || !strings.Contains(lines[0], "no POST route") {
			t.Errorf("%s, at a new leader: %q", name, lines)
		}
	}
}
