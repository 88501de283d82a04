package clientcmd

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func TestHeadersAreSentAndNeverShown(t *testing.T) {
	sent := make(chan string, 8)
	s := site{wholeNode(t), serveApp(t, func(w http.ResponseWriter, r *http.Request) {
		sent <- r.Header.Get("X-Bypass")
		http.Error(w, "wrong: "+r.Header.Get("X-Bypass"), http.StatusUnauthorized)
	})}
	const headers = "headers: {X-Bypass: {env: BYPASS}}"
	batches := fmt.Sprintf("\nsubscriptions: [{topic: orders, consumerGroup: b, url: %q, batchSize: 2, maxDeliveries: 1, park: true, %s}]",
		s.app, headers)
	apply := "apply -f " + clitest.File(t, s.manifest("a", "null", "orders")+"  "+headers+batches)
	for _, value := range []string{"opensesame", strings.Repeat("opensesame", 60)} {
		j := newJob(t, s.url).with("BYPASS", value+"\n")
		shown := j.run(0, apply, "0 unchanged") + j.run(0, apply+" -o json", "unchanged")
		s.order("")
		for range 2 {
			if got := <-sent; got != value {
				t.Errorf("the endpoint got %q", got)
			}
		}
		shown += j.run(0, "subscription list -o json", `"headerNames":["x-bypass"]`, "wrong: (hidden)")
		shown += j.run(0, "parked list orders api/orders.js", "(hidden)") + j.run(0, "parked list orders b", "(hidden)")
		if strings.Contains(shown, "opensesame") {
			t.Errorf("the value is shown:\n%s", shown)
		}
	}
	for headers, want := range map[string]string{
		"{a: {env: UNSET}}":         "stdin:8: headers: a: the variable UNSET is not set",
		"{env: BYPASS}":             "name the header",
		"{a: opensesame, A: b}":     "a is given twice",
		"{'a: opensesame': b}":      "not valid in HTTP",
		`{a: "opensesame\nb: c"}`:   "one line",
		"{Webhook-Signature: mine}": "reserved",

		"{Authorization: opensesame}\n  bearerToken: b":  "remove one",
		"{a: " + strings.Repeat("opensesame", 410) + "}": "exceed 4096 bytes",
	} {
		if said := s.apply(s.manifest("a", "null", "orders")+"  headers: "+headers, "", false, want); strings.Contains(said, "opensesame") {
			t.Error(said)
		}
	}
	s.apply(s.manifest("a", "null", "orders"), "", true, "headers: x-bypass → -")
}
