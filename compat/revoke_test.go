package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
)

// clusterServers runs a front end on each of three nodes.
func clusterServers(t *testing.T) (servers []*Server, addrs []string) {
	t.Helper()
	for _, node := range nodetest.Start(t, 3) {
		s, addr := start(t, Options{Backend: node})
		dial(t, addr).want("PING", "+PONG")
		servers, addrs = append(servers, s), append(addrs, addr)
	}
	return servers, addrs
}

func TestRevokedWhileBlocked(t *testing.T) {
	servers, addrs := clusterServers(t)
	admin := dial(t, addrs[0])
	cases := []struct{ block, write, length, want string }{
		{"BLPOP k 0", "RPUSH k job", "LLEN k", ":1"},
		{"BLMOVE k to LEFT RIGHT 0", "RPUSH k job", "LLEN k", ":1"},
		{"BZPOPMIN k 0", "ZADD k 1 job", "ZCARD k", ":1"},
		{"XREAD BLOCK 0 STREAMS s $", "XADD s * f v", "XLEN s", ":1"},
		{"XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f v", "XPENDING s g - + 1", "*0"},
	}
	for i, x := range cases {
		for j, rule := range []string{"resetkeys", "-@all"} {
			node := (i + j) % 3
			admin.do("DEL", "k", "s")
			admin.want("XGROUP CREATE s g $ MKSTREAM", "+OK")
			admin.want("ACL SETUSER w reset on nopass ~* +@all", "+OK")
			w := dial(t, addrs[node])
			w.want("AUTH w any", "+OK")
			w.blockOn(servers[node], 1, x.block)
			admin.want("ACL SETUSER w -flushall", "+OK")
			if servers[node].blocked.Load() != 1 {
				t.Errorf("%s was ended by an unrelated rule", x.block)
			}
			admin.want("ACL SETUSER w "+rule, "+OK")
			admin.do(strings.Fields(x.write)...)
			if got := w.reply(); !strings.HasPrefix(got, "-NOPERM ") {
				t.Errorf("%s after %s: %s", x.block, rule, got)
			}
			admin.want(x.length, x.want)
		}
	}
}
