package compat

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestLargeMessagesReachTheSubscribersOfAllNodes(t *testing.T) {
	testenv.Integration(t)
	_, servers, addrs := threeServers(t, Limits{})
	c, near, far := dial(t, addrs[1]), dial(t, addrs[1]), dial(t, addrs[2])
	near.do("SUBSCRIBE", "done")
	far.do("PSUBSCRIBE", "d*")
	waitFor(t, "the subscriptions", func() bool { n, _ := servers[0].relay.Count(false, []byte("done")); return n == 2 })
	large := noise(1, 9<<20, true)
	for _, message := range []string{large, "small"} {
		c.wantLarge("PUBLISH", c.do("PUBLISH", "done", message), ":2")
		c.wantLarge("PUBLISH in a script", c.do("EVAL", callArgs, "0", "PUBLISH", "done", message), ":2")
	}
	for _, message := range []string{large, large, "small", "small"} {
		near.wantLarge("message", near.reply(), "*3|$7|message|$4|done|"+bulk(message))
		far.wantLarge("pmessage", far.reply(), "*4|$8|pmessage|$2|d*|$4|done|"+bulk(message))
	}
	for _, s := range servers {
		waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == 0 })
	}
}
