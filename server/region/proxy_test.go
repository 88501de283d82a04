package region_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// behindProxy puts the home behind a reverse proxy that refuses bodies above bytesMax, and delays other publishes by latency.
func behindProxy(t *testing.T, bytesMax int64, latency time.Duration) (home, away *site) {
	return pair(t, func(home, away *site) {
		target, _ := url.Parse(home.url())
		proxy := httputil.NewSingleHostReverseProxy(target)
		proxy.Transport = home.client.Transport
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.ContentLength > bytesMax {
				http.Error(w, "<h1>413 Request Entity Too Large</h1>", http.StatusRequestEntityTooLarge)
				return
			}
			if r.Header[forward.HeaderRelocation] != nil {
				time.Sleep(latency)
			}
			proxy.ServeHTTP(w, r)
		}))
		t.Cleanup(server.Close)
		away.cfg.Failover.URLs = []string{"iad1=" + server.URL}
	})
}

func TestRelocationSplitsWhatAProxyRefuses(t *testing.T) {
	t.Parallel()
	home, away := behindProxy(t, 2000, 0)
	defer away.stop()
	home.stop()
	var messages, want []string
	for i := range 50 {
		if i == 20 {
			messages = append(messages, "", strings.Repeat("x", 3000))
		}
		messages, want = append(messages, "", strconv.Itoa(i)), append(want, strconv.Itoa(i))
	}
	away.awaitState(wire.NeighbourDown)
	away.batch("t", messages...).want(200, "deferred")
	home.start()
	away.awaitRelocation(1)
	home.wantBodies("t", strings.Join(want, " "))
	away.manage("GET", parked, "").want(200, "message_too_large")
}

// The requests take more than a second together, so the rounding of the remaining delay changes between two of them.
//
//tier:slow
func TestRelocationKeepsDelayedMessagesInOrder(t *testing.T) {
	t.Parallel()
	home, away := behindProxy(t, 1<<30, 150*time.Millisecond)
	defer away.stop()
	home.stop()
	away.awaitState(wire.NeighbourDown)
	var messages []string
	const want = "abcdefghijkl"
	for _, c := range want {
		messages = append(messages, "tercet-key: k\nvqs-delay-seconds: 600\n", strings.Repeat(string(c), 1<<20+1)) // a request for each
	}
	away.batch("t", messages...).want(200, "deferred")
	home.start()
	away.awaitRelocation(0)
	home.manage("POST", "/v1/clock/advance", `{"seconds":700,"waitSeconds":0}`)
	got := ""
	for _, m := range home.receive("t", "g") {
		got += string(m.Body[:1])
	}
	if got != want {
		t.Errorf("delivered %s", got)
	}
}
