package gateway

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestPublishWaitsForAReplicaWhileOneIsConnected(t *testing.T) {
	testenv.Integration(t)
	primary := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: primary.Addr(), Mode: Single}, Durability: Durability{AnyReplica: true, Timeout: time.Second}})
	publish := func() (status int, durability string) {
		got := a.call("POST", "/api/v3/topic/t", "x")
		return got.status, got.head.Get("Tercet-Durability")
	}
	if status, durability := publish(); status/100 != 2 || durability != "memory" {
		t.Errorf("without a replica: %d, %q", status, durability)
	}

	replica := redistest.Replica(t, primary)
	testenv.Eventually(t, "a publish that the replica confirms", func() bool { _, durability := publish(); return durability == "replicas=1" })
	replica.Process().Signal(syscall.SIGSTOP)
	if status, durability := publish(); status/100 == 2 {
		t.Errorf("acknowledged as %q, although the connected replica lacks it", durability)
	}

	replica.Kill()
	testenv.Eventually(t, "the replica to leave", func() bool {
		return strings.Contains(primary.Do("INFO", "replication"), "connected_slaves:0")
	})
	if status, durability := publish(); status/100 != 2 || durability != "memory" {
		t.Errorf("after the replica has left: %d, %q", status, durability)
	}
}

// The count of the replicas is recent, and includes one that has left since.
func TestPublishSucceedsWhenItsReplicaHasJustLeft(t *testing.T) {
	testenv.Integration(t)
	primary := redistest.Start(t)
	replica := redistest.Replica(t, primary)
	a := open(t, Options{Target: Target{Addr: primary.Addr(), Mode: Single}, Durability: Durability{AnyReplica: true, Timeout: time.Second}})
	testenv.Eventually(t, "a publish that the replica confirms", func() bool {
		return a.call("POST", "/api/v3/topic/t", "x").head.Get("Tercet-Durability") == "replicas=1"
	})
	replica.Kill()
	if got := a.call("POST", "/api/v3/topic/t", "x"); got.status/100 != 2 || got.head.Get("Tercet-Durability") != "memory" {
		t.Errorf("%d %s", got.status, got.body)
	}
}

func TestUpstreamThatEvictsIsRefused(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	for _, c := range []struct {
		policy, limit    string
		allowed, refused bool
	}{
		{"allkeys-lru", "1gb", false, true},
		{"allkeys-lru", "1gb", true, false},
		{"allkeys-lru", "0", false, false},
		{"volatile-lru", "1gb", false, false},
	} {
		r.Do("CONFIG", "SET", "maxmemory-policy", c.policy, "maxmemory", c.limit)
		g, err := Open(t.Context(), Options{Target: Target{Addr: r.Addr(), Mode: Single}, Durability: Durability{AllowEviction: c.allowed}})
		if err == nil {
			g.Close()
		}
		if c.refused != (err != nil) || c.refused && !strings.Contains(err.Error(), "--allow-eviction") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
