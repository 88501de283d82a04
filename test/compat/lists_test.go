package compat

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestGoRedisLists runs a queue on lists with go-redis through a kill of the leader and a kill of all nodes.
func TestGoRedisLists(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	killAll := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		c.WaitInSync(c.Zones()...) // the first leader is back
		for _, n := range c.Nodes {
			n.Kill()
		}
		for _, n := range c.Nodes {
			n.Start()
		}
	}))
	defer killAll.Close()
	env := []string{"TERCET_VALKEY=" + addresses(c), "TERCET_CONTROL=" + control(t, c), "TERCET_KILL_ALL=" + killAll.URL}
	if out := run(t, "go", env, "go", "test", "-count=1", "-v", "-run", "TestListsThroughKills", "."); !strings.Contains(out, "--- PASS") {
		t.Errorf("the test did not run:\n%s", out)
	}
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
}
