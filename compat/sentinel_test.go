package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

func TestSentinelWithoutQuorumSendsClientsToTheNext(t *testing.T) {
	f := newFake()
	f.status.Leader, f.status.Health = "", raft.NoQuorum
	_, addr := start(t, Options{Backend: f})
	dial(t, addr).check([][2]string{
		{"SENTINEL get-master-addr-by-name m", "-IDONTKNOW …"}, // Predis
		{"sentinel get-master-addr-by-name m", "*-1"},          // redis-rb 4
		{"SENTINEL MASTER m", "-IDONTKNOW …"},                  // node-redis
		{"SENTINEL MASTERS", "*1|*20|…"},                       // redis-py
	})
}

func TestOnlyTheSentinelPortHidesFollowersWithTheRoleMaster(t *testing.T) {
	for cluster, want := range map[bool]string{false: "*0", true: "*2|…"} {
		s, addr := start(t, Options{Backend: newFake(), Cluster: cluster})
		dial(t, addr).check([][2]string{{"SENTINEL SLAVES m", "*2|*22|…"}, {"sentinel slaves m", "*2|*22|…"}, {"SENTINEL slaves m", "*2|…"}})
		dial(t, serveSentinel(t, s)).check([][2]string{{"SENTINEL REPLICAS m", want}})
	}
}

func TestSentinelPortHasUsersButNoDataOrApplicationMessages(t *testing.T) {
	s, addr := nodeServer(t)
	admin, c := dial(t, addr), dial(t, serveSentinel(t, s))
	admin.want("ACL SETUSER u on >secret ~* &* +@all", "+OK")
	c.check([][2]string{{"AUTH u wrong", "-WRONGPASS …"}, {"AUTH u secret", "+OK"}, {"ROLE", "*2|$8|sentinel|*1|$8|mymaster"}})
	for _, line := range []string{"GET k", "MULTI", "PUBLISH +switch-master x", "EVAL x 0", "MONITOR"} {
		c.check([][2]string{{line, "-ERR unknown command …"}})
	}
	if info := c.do("INFO"); infoField(info, "redis_mode") != "sentinel" || strings.Contains(info, "role:") {
		t.Errorf("INFO: %s", info)
	}
	c.do("PSUBSCRIBE", "*")
	c.do("PING")
	admin.want("PUBLISH news hello", ":0")
	admin.want("ACL SETUSER u resetchannels", "+OK")
	c.closed("")
}

func TestSentinelPortPassesNothingToAnUpstream(t *testing.T) {
	up := &twoShards{owner: "a:1", asked: make(chan shardCommand, 16), over: t.Context().Done()}
	s, _ := start(t, Options{Upstream: up, UpstreamKeep: []string{"order*"}})
	dial(t, serveSentinel(t, s)).check([][2]string{
		{"SET k v", "-ERR unknown command …"}, {"SUBSCRIBE +sdown", "*3|$9|subscribe|$6|+sdown|:1"},
	})
}

func TestNodeAnnouncesItselfByTheNameThatOthersUse(t *testing.T) {
	c, n := &conn{nc: localAt{ip: "192.0.2.1"}}, &raft.NodeStatus{ID: "n1", Valkey: "0.0.0.0:6379", Peer: "a.example:7400"}
	for _, self := range []string{"n1", "n2"} {
		if host, _ := c.addressOf(n, self); host != "a.example" {
			t.Errorf("%s announces %s", self, host)
		}
	}
}

func serveSentinel(t *testing.T, s *Server) string {
	addr := testenv.Serve(t, s.ServeSentinel)
	t.Cleanup(func() { s.Close() })
	return addr
}
