package compat

import (
	"regexp"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
)

// TestEmptyPollResetsIdle: a poll that finds nothing writes no log entry, and still counts as activity on every node.
func TestEmptyPollResetsIdle(t *testing.T) {
	var clients []*client
	for _, n := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: n})
		clients = append(clients, dial(t, addr))
	}
	field := func(c *client, name, line string) int {
		t.Helper()
		reply := c.do(strings.Fields(line)...)
		m := regexp.MustCompile(`\|` + name + `\|:(\d+)`).FindStringSubmatch(reply)
		if m == nil {
			t.Fatalf("%s: %s", line, reply)
		}
		n, _ := strconv.Atoi(m[1])
		return n
	}
	idle := func(c *client) int { return field(c, "idle", "XINFO CONSUMERS k g") }
	seen := func(c *client) int { return field(c, "seen-time", "XINFO STREAM k FULL") }
	clients[0].want("XGROUP CREATE k g 0 MKSTREAM", "+OK")
	clients[0].want("XGROUP CREATECONSUMER k g c", ":1")
	for i, poll := range []string{"XREADGROUP GROUP g c STREAMS k >", "XREADGROUP GROUP g c BLOCK 1 STREAMS k >", "XAUTOCLAIM k g c 1000 0"} {
		c, other := clients[i], clients[(i+1)%3]
		before := seen(other)
		waitFor(t, "the consumer to be idle", func() bool { return idle(other) >= 50 })
		c.do(strings.Fields(poll)...)
		if after := seen(other); after < before+40 {
			t.Errorf("%s moved seen-time by %d ms after 50 ms of idling", poll, after-before)
		}
	}
}
