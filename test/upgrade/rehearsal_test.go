package upgrade

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// subscribeWithHeader subscribes a topic to its own path below url.
func subscribeWithHeader(s *session, topic, url string) {
	s.call("POST /v1/subscriptions", fmt.Sprintf(`{"topic":%q,"consumerGroup":"hook","url":"%s/%[1]s",`+
		`"batchSize":1,"headers":{"x-api-key":"stored-value"}}`, topic, url))
}

// A directory that a release has restored as a rehearsal stays away from production, and keeps its subscriptions' headers.
//
//tier:processes LATEST
func TestReleasedRehearsalStaysOne(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	forEachRelease(t, releases[7:], func(t *testing.T, r release) {
		var mu sync.Mutex
		var pushes []string
		app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			pushes = append(pushes, r.URL.Path+" "+r.Header.Get("X-Api-Key"))
			w.WriteHeader(http.StatusNoContent)
		}))
		defer app.Close()

		original, backups := r.start(t, 1).Nodes[0], t.TempDir()
		s := connect(t, original)
		for _, topic := range []string{"production", "trial"} {
			subscribeWithHeader(s, topic, app.URL)
			s.publish(topic, "m", "Vqs-Delay-Seconds", "3000")
		}
		s.cli("backup create --allow-plaintext " + backups)
		original.Kill()

		n := harness.New(t, options(1, harness.Binary(t))).Nodes[0]
		run(t, original.Binary, nil, "backup", "restore", backups, "--rehearsal", "--data", n.Data)
		n.StartWith("--rehearsal-url", app.URL+"/trial")
		n.WaitReady()
		connect(t, n).call("POST /v1/clock/advance", `{"seconds":3100,"waitSeconds":60}`)
		mu.Lock()
		defer mu.Unlock()
		if want := []string{"/trial stored-value"}; !slices.Equal(pushes, want) {
			t.Errorf("pushed %q, want %q", pushes, want)
		}
	})
}
