package console

import (
	"testing"

	"tercet.dev/tercet/raft"
)

func TestValkeyAddress(t *testing.T) {
	for _, c := range []struct{ valkey, peer, request, want string }{
		{"", "q1:7400", "q2:7300", ""},
		{"cache:6380", "q1:7400", "q2:7300", "cache:6380"},
		{"0.0.0.0:6379", "q1:7400", "q2:7300", "q1:6379"},
		{":6379", "10.0.0.1:7400", "balancer", "10.0.0.1:6379"},
		{"[::]:6379", "[fd00::1]:7400", "q2:7300", "[fd00::1]:6379"},
		{"0.0.0.0:6379", "127.0.0.1:7400", "container", "container:6379"},
		{"0.0.0.0:6379", "localhost:7400", "[::1]:7300", "[::1]:6379"},
	} {
		if got := valkeyAddress(raft.NodeStatus{Valkey: c.valkey, Peer: c.peer}, c.request); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
