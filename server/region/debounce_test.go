package region_test

import (
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestDeferredMessageReplacesNothing(t *testing.T) {
	t.Parallel()
	home, away := pair(t, nil)
	edit := func() response {
		return away.send("", "edits", "x", wire.HeaderDelay, "3600", wire.HeaderDebounceKey, "k")
	}
	edit().want(201, "")
	edit().want(201, "")
	home.manage("GET", "/v1/topics/edits", "").want(200, `"delayed":1`)
	home.stop()
	for _, r := range []response{edit(), away.batch("edits", "Vqs-Delay-Seconds: 3600\nTercet-Debounce-Key: k\n", "x")} {
		if got := r.header.Get(wire.HeaderWarning); !strings.Contains(got, "not debounced") {
			t.Errorf("%s has the warning %q", r.body, got)
		}
	}
	home.start()
	away.awaitRelocation(0)
	home.manage("GET", "/v1/topics/edits", "").want(200, `"delayed":3`)
}
