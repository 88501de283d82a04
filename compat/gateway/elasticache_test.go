package gateway

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestClusterAccessString: the recommended access string reaches every shard, and one that cannot read the slot map is refused.
func TestClusterAccessString(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 2)
	for _, s := range shards {
		s.Do(append([]string{"ACL", "SETUSER", "app", "on", ">secret", "~*"}, strings.Fields(requiredRules(Durability{}))...)...)
		s.Do("ACL", "SETUSER", "blind", "on", ">secret", "~*", "+@all", "-cluster")
	}
	target := func(user string, mode Mode) Target {
		return Target{Addr: shards[0].Addr(), Mode: mode, Username: user, Password: "secret"}
	}
	a := open(t, Options{Target: target("app", Auto)})
	for i := range 8 {
		topic := "t" + strconv.Itoa(i)
		a.send(topic, "x", "Vqs-Idempotency-Key", "k")
		a.one(topic, "g", "x")
	}
	for _, mode := range []Mode{Auto, Cluster} {
		if _, err := Probe(t.Context(), target("blind", mode), Durability{}, Reading{}); err == nil || !strings.Contains(err.Error(), clusterRules) {
			t.Errorf("mode %s without the slot map: %v", mode, err)
		}
	}
	if _, err := Open(t.Context(), Options{Target: target("app", Single)}); err == nil || !strings.Contains(err.Error(), "cluster of 2 shards") {
		t.Errorf("single mode on two shards: %v", err)
	}
}

// TestOpenHasDeadline: an upstream that redirects the secret's key for ever makes Open fail instead of hang.
func TestOpenHasDeadline(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if len(args) == 2 && args[1] == secretKey {
			return []string{"EVAL", "return redis.error_reply('TRYAGAIN the slot is moving')", "0"}
		}
		return args
	})
	_, err := Open(t.Context(), Options{Target: Target{Addr: f.Addr(), Mode: Single, timeout: 2 * time.Second}})
	if err == nil || !strings.Contains(err.Error(), secretKey) {
		t.Errorf("Open: %v", err)
	}
}

// TestServerless: without WAIT, neither the durability option nor a publish that waits for replicas is accepted.
func TestServerless(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t)
	f := newFront(t, r.Addr(), func(_ net.Conn, args []string) []string {
		if strings.EqualFold(args[0], "WAIT") {
			return []string{"BLOCKED"}
		}
		return args
	})
	target := Target{Addr: f.Addr(), Mode: Single}
	if _, err := Open(t.Context(), Options{Target: target, Durability: Durability{MultiAZLog: true}}); err == nil || !strings.Contains(err.Error(), "Serverless has no durability option") {
		t.Errorf("--multi-az-log: %v", err)
	}
	a := open(t, Options{Target: target})
	got := a.call("POST", "/api/v3/topic/t", "x", "Tercet-Durability", "all")
	if got.status != 501 || !strings.Contains(got.body, `"outcome":"none"`) || r.Do("XLEN", "t") != "0" {
		t.Errorf("durability all: %d %s, %s stored", got.status, got.body, r.Do("XLEN", "t"))
	}
	a.send("t", "x")

	for _, c := range []struct {
		target Target
		want   bool
	}{
		{Target{Addr: "orders-ab12cd.serverless.use1.cache.amazonaws.com:6379"}, true},
		{Target{Addr: "cache.example:6379", IAM: &IAM{Serverless: true}}, true},
		{Target{Addr: "clustercfg.orders.ab12cd.use1.cache.amazonaws.com:6379", IAM: &IAM{}}, false},
	} {
		if got := c.target.serverless(); got != c.want {
			t.Errorf("%s: serverless is %v", c.target.Addr, got)
		}
	}
}

// TestKeysSurviveEviction: under volatile-lru, memory pressure does not make the gateway store a repeated key twice.
func TestKeysSurviveEviction(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t, "--maxmemory-policy", "volatile-lru")
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	a.send("t", "x", "Vqs-Idempotency-Key", "k")
	r.Do("SET", "cached", "x", "EX", "3600")
	r.Do("CONFIG", "SET", "maxmemory", "1")
	testenv.Until(t, "eviction of all keys with a TTL", func() error {
		if keyspace := r.Do("INFO", "keyspace"); !strings.Contains(keyspace, "expires=0") {
			return errors.New(keyspace)
		}
		return nil
	})
	r.Do("CONFIG", "SET", "maxmemory", "0")
	a.send("t", "x", "Vqs-Idempotency-Key", "k")
	if n := r.Do("XLEN", "t"); n != "1" {
		t.Errorf("%s messages are stored, want 1", n)
	}
}

// TestKeysExpire: an expired key deduplicates nothing and is deleted; live keys, and those of older gateways, stay.
func TestKeysExpire(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}})
	send := func(key string, stored int) {
		t.Helper()
		a.send("t", "x", "Vqs-Idempotency-Key", key)
		if n := r.Do("XLEN", "t"); n != strconv.Itoa(stored) {
			t.Fatalf("after key %s, %s messages are stored, want %d", key, n, stored)
		}
	}
	backdate := func(key string) { r.Do("ZADD", keyIndex("t"), "1", idempotencyKey("t", "", key)) }
	r.Do("SET", idempotencyKey("t", "", "older"), "p1-1", "EX", "3600")
	send("older", 0)
	send("reused", 1)
	backdate("reused")
	send("reused", 2)
	for i := range sweepScanMax + 1 {
		send(fmt.Sprint("expired", i), 3+i)
		backdate(fmt.Sprint("expired", i))
	}
	r.Do("XTRIM", "t", "MAXLEN", "0") // keys outlive messages that another client removes
	left, err := a.g.expire(t.Context(), task{time.Minute, "t"})
	if err != nil || left < time.Hour {
		t.Errorf("the next key expires in %v, %v", left, err)
	}
	if keys := r.Do("KEYS", idempotencyKey("t", "", "expired*")); strings.Contains(keys, "expired") || r.Do("ZCARD", keyIndex("t")) != "1" {
		t.Errorf("expired keys are left: %s", keys)
	}
	send("reused", 0)
}

// TestClosedInFlight: valkey-go reports ErrClosing for a command that the server has received. That is an unknown outcome, not a reason to send it again.
func TestClosedInFlight(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	arrived, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if args[0] == "XADD" {
			once.Do(func() {
				close(arrived)
				<-release
			})
		}
		return args
	})
	defer close(release)
	u, err := Connect(Target{Addr: f.Addr(), Mode: Single}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	first := u.current.Load()
	go func() {
		<-arrived
		first.Close()
	}()
	var attempts atomic.Int64
	err = u.call(t.Context(), false, func(c valkey.Client) error {
		attempts.Add(1)
		return c.Do(t.Context(), c.B().Arbitrary("XADD").Keys("t").Args("*", "a", "b").Build()).Error()
	})
	if !errors.Is(err, errs.Of(errs.OutcomeUnknown)) || !strings.Contains(err.Error(), valkey.ErrClosing.Error()) || attempts.Load() != 1 {
		t.Errorf("%v after %d attempts", err, attempts.Load())
	}
	first.retire()
	if err := first.use(func(valkey.Client) error { return nil }); !neverSent(err) {
		t.Errorf("a call on a client that was closed before: %v", err)
	}
}
