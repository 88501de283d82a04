package clientcmd

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/node"
)

func TestRateCommands(t *testing.T) {
	n, err := node.Start(t.Context(), node.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	c := terminal{t, n.URL()}
	has := func(text string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(strings.Join(strings.Fields(text), " "), part) {
				t.Errorf("no %q in %s", part, text)
			}
		}
	}
	c.fails(cli.ExitUsage, "group", "create", "t", "g", "--rate", "100")
	has(c.must("group", "create", "t", "g", "--rate", "1/h", "--key-rate", "120/m", "--key-burst", "5"), "settings.rate 1/h", "settings.keyRate 2/s", "settings.keyBurst 5")
	for _, body := range []string{"first", "second", "third", "fourth"} {
		c.must("send", "t", body)
	}
	has(c.must("receive", "t", "--group", "g", "--max", "1"), "first")
	has(c.must("group", "list", "t"), "rate-limited")
	has(c.must("group", "set", "t", "g", "--key-rate", "0"), "rateLimited true")

	// A receive of several messages waits for their tokens.
	c.must("group", "set", "t", "g", "--rate", "20/s")
	has(c.must("receive", "t", "--group", "g", "--max", "3"), "second", "third", "fourth")

	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	code, out, stderr := c.pipe(`subscriptions: [{topic: t, consumerGroup: g, url: "`+endpoint.URL+`", paused: true, rate: 600/m, burst: 2}]`, "apply", "-f", "-")
	if code != 0 {
		t.Fatal(out, stderr)
	}
	has(c.must("group", "list", "t", "-o", "json"), `"rate":"10/s","burst":2`)
}
