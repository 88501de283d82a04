package compat

import (
	"strings"
	"testing"
)

func TestWatchExpiredKey(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	for _, create := range []string{"SET k v", "RPUSH k v", "XADD k * f v"} {
		for round := range 6 {
			c.do("DEL", "k")
			c.do(strings.Fields(create)...)
			c.want("PEXPIRE k 1", ":1")
			waitFor(t, "the key to expire", func() bool { return c.do("EXISTS", "k") == ":0" })
			c.want("WATCH k k", "+OK")
			want := "*1|+OK"
			if round == 0 {
				other.check([][2]string{{"SET k v", "+OK"}, {"DEL k", ":1"}})
				want = "*-1"
			}
			c.check([][2]string{{"MULTI", "+OK"}, {"SET k w", "+QUEUED"}, {"EXEC", want}})
		}
	}
}
