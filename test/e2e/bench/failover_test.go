package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// awaitPromotion waits until a replica has become the primary, and the load has reached it.
func awaitPromotion(t *testing.T, replica *redistest.Server) {
	t.Helper()
	harness.Until(t, time.Minute, "the failover", func() error {
		if role := replica.Do("INFO", "replication"); !strings.Contains(role, "role:master") {
			return fmt.Errorf("%s", role)
		}
		return nil
	})
	_, length := awaitStream(t, replica, 1)
	awaitStream(t, replica, length+200)
}

// endsWithAnExactCount ends a run whose primary was killed. Asynchronous replication may have lost its last writes.
func (r run) endsWithAnExactCount(primary *redistest.Server, texts ...string) {
	r.Helper()
	_, stored := awaitStream(r.T, primary, 0)
	code, err := r.interrupt().WaitExit(time.Minute)
	var got watchReport
	r.exits(code, texts...).report(&got)
	b := got.Balance
	if found := b.Acknowledged - b.Lost + b.Unacknowledged; err != nil || code != int(min(b.Lost, 1)) || got.Unknown != 0 ||
		found < int64(stored) || b.Duplicates != 0 || primary.Do("DBSIZE") != "0" {
		r.Errorf("exit code %d, %+v; the primary had %d entries, and has %s keys left", code, got, stored, primary.Do("DBSIZE"))
	}
}

// The benchmark knows one node. Its key moves to another shard, whose primary then dies.
func TestClusterModeWithMigrationAndFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards, replicas := redistest.ValkeyCluster(t, 3), map[*redistest.Server]*redistest.Server{}
	for _, s := range shards {
		replicas[s] = shards.Replica(t, s)
	}
	seed := "redis://" + shards[0].Addr()
	var summary comparison
	start(t, "bench summary -o json --bytes 64KiB --size 100 --clients 4 --server "+seed).exits(0, `"clusterMode":true`).report(&summary)
	if len(summary.Rows) != 11 || summary.errors() != 0 {
		t.Errorf("%+v", summary)
	}
	start(t, "bench publish --topics 4 --server "+seed).exits(2, "hash tag")

	r := start(t, untilInterrupt+seed)
	r.awaitText("fail over now")
	_, key, _ := strings.Cut(r.Log(), ", in tercet-bench-")
	key, _, _ = strings.Cut("tercet-bench-"+key, ",")
	slot, owner, other := shards.Owner(key)
	awaitStream(t, owner, 100)
	redistest.Migrate(slot, owner, other).Finish()
	_, length := awaitStream(t, other, 100)
	awaitStream(t, other, length+100)
	awaitCalls(t, replicas[other], "xadd", 1)
	other.Kill()
	awaitPromotion(t, replicas[other])
	r.endsWithAnExactCount(replicas[other], "one shard: that of "+owner.Addr())
}

// The servers have a password, and the sentinel has none.
func TestSentinelWithFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	primary, second := startValkey(t), startValkey(t)
	replica := startReplica(t, primary)
	for _, s := range []*redistest.Server{primary, replica} {
		s.Do("ACL", "SETUSER", "bench", "on", ">secret", "~*", "+@all")
	}
	sentinel := startSentinel(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1\nsentinel down-after-milliseconds main 3000\n"+
		"sentinel failover-timeout main 5000\nsentinel monitor second 127.0.0.1 %d 1\n", primary.Port, second.Port))
	harness.Until(t, time.Minute, "the sentinel to know the replica", func() error {
		if known := sentinel.Do("SENTINEL", "REPLICAS", "main"); !strings.Contains(known, "master-link-status\nok") {
			return fmt.Errorf("%q", known)
		}
		return nil
	})
	line := untilInterrupt + "redis://bench:secret@" + sentinel.Addr()
	start(t, line).exits(5, "--master-name: main, second")
	start(t, line+" --master-name third").exits(5, "no primary named third")

	r := start(t, line+" --master-name main")
	awaitStream(t, replica, 100)
	primary.Kill()
	// The promotion closes the replica's connections, so the test asks the sentinel until it is over.
	harness.Until(t, time.Minute, "the sentinel to name the replica", func() error {
		if named := sentinel.Do("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"); !strings.HasSuffix(named, fmt.Sprint("\n", replica.Port)) {
			return fmt.Errorf("%q", named)
		}
		return nil
	})
	awaitPromotion(t, replica)
	r.endsWithAnExactCount(replica, "a sentinel, which named the primary "+primary.Addr())
}

func startSentinel(t *testing.T, config string) *redistest.Server {
	s := redistest.New(t)
	file := filepath.Join(s.Dir, "sentinel.conf")
	if err := os.WriteFile(file, fmt.Appendf(nil, "bind 127.0.0.1\nport %d\n%s", s.Port, config), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.StartProcess(t, filepath.Join(s.Dir, "log"), s.Dir, nil, "valkey-server", file, "--sentinel")
	harness.Until(t, time.Minute, "the sentinel", func() error {
		if log := readFile(t, filepath.Join(s.Dir, "log")); !strings.Contains(log, "+monitor") {
			return fmt.Errorf("%s", log)
		}
		return nil
	})
	return s
}

func TestTercetAsSentinelAndAsCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, mode := range []string{"sentinel", "cluster"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			sentinels := map[string]string{"n1": harness.FreeAddr(t), "n2": harness.FreeAddr(t), "n3": harness.FreeAddr(t)}
			c := harness.Start(t, harness.Options{NodeArgs: func(id string) []string {
				if mode == "cluster" {
					return []string{"--valkey-mode", "cluster"}
				}
				return []string{"--valkey-sentinel", sentinels[id]}
			}})
			leader := c.Leader()
			if mode == "sentinel" {
				awaitOtherSentinels(t, sentinels[leader.ID])
			}
			r := start(t, untilLimit+"redis://"+map[string]string{"sentinel": sentinels[leader.ID], "cluster": leader.Valkey}[mode])
			r.awaitText("fail over now")
			leader.Kill()
			var got watchReport
			r.exits(0).report(&got)
			if got.Balance.Lost != 0 || got.Unknown != 0 || got.Balance.Acknowledged < 100 {
				t.Errorf("%+v", got)
			}
		})
	}
}

// awaitOtherSentinels waits until a node has learned the other nodes' sentinel ports.
func awaitOtherSentinels(t *testing.T, addr string) {
	harness.Until(t, time.Minute, "two other sentinels", func() error {
		reply, err := (&bench.RESPDriver{Addrs: []string{addr}}).Command(t.Context(), "SENTINEL", "SENTINELS", "mymaster")
		if err == nil && strings.Count(strings.Join(reply, " "), " port ") != 2 {
			err = fmt.Errorf("%q", reply)
		}
		return err
	})
}

// The nodes announce host names, which their certificate is for, as hosted clusters do.
func TestClusterModeWithTLS(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards, ca := redistest.TLSCluster(t, 3)
	for _, s := range shards { // two of them do not have the key
		line := fmt.Sprintf("bench publish --warmup 0s --publishers 2 --bytes 64KiB --ca %s --server rediss://localhost:%d", ca, s.TLSPort)
		inOrder(t, start(t, line).exits(0).Log(), "one shard: that of localhost:", "60 in all", "errors      none")
	}
}
