package gateway

import (
	"fmt"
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
	stored := primary.Do("XLEN", "t")
	refused := func() {
		t.Helper()
		if status, durability := publish(); status != 429 || primary.Do("XLEN", "t") != stored {
			t.Fatalf("beside a silent replica: %d, %q", status, durability)
		}
	}
	refused()
	testenv.Eventually(t, "the replica's lag to grow", func() bool {
		refused()
		return strings.Contains(primary.Do("INFO", "replication"), fmt.Sprint("lag=", replicaLagMax+2))
	})
	replica.Process().Signal(syscall.SIGCONT)
	testenv.Eventually(t, "the replica to confirm again", func() bool { _, durability := publish(); return durability == "replicas=1" })

	replica.Kill()
	testenv.Eventually(t, "the replica to leave", func() bool {
		return strings.Contains(primary.Do("INFO", "replication"), "connected_slaves:0")
	})
	if status, durability := publish(); status/100 != 2 || durability != "memory" {
		t.Errorf("after the replica has left: %d, %q", status, durability)
	}
}

func TestSyncingReplicasAreNotSilent(t *testing.T) {
	healthy, silent := classifyReplicas(map[string]string{
		"connected_slaves": "5",
		"slave0":           "ip=a,port=1,state=wait_bgsave,offset=0,lag=70",
		"slave1":           "ip=b,port=1,state=online,offset=0,lag=70",
		"slave2":           "ip=c,port=1,state=online,offset=800,lag=9,type=replica",
		"slave3":           "ip=d,port=1,state=online,offset=400,lag=0",
		"slave4":           "ip=e,port=1,state=online,offset=500,lag=1",
	}, 500)
	if healthy != 1 || silent != 2 {
		t.Errorf("%d healthy and %d silent", healthy, silent)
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
