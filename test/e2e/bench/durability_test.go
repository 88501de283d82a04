package bench

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

type watchReport struct {
	Balance bench.Balance
	Unknown int64
	Longest time.Duration
	// FirstError is that of the first request that failed.
	FirstError string
}

// untilLimit is a load that ends after 4,000 requests, however long the machine takes for them.
const untilLimit = "bench durability -o json --duration 10m --rate 500 --size 192 --bytes 1000KiB --server "

// untilInterrupt is a load that the test ends.
const untilInterrupt = "bench durability -o json --duration 10m --size 64 --server "

// awaitStream returns the benchmark's stream and its length, once that is at least n.
func awaitStream(t *testing.T, s *redistest.Server, n int) (key string, length int) {
	t.Helper()
	harness.Until(t, time.Minute, fmt.Sprint(n, " entries"), func() error {
		key = s.Do("RANDOMKEY")
		length, _ = strconv.Atoi(s.Do("XLEN", key))
		if length < n {
			return fmt.Errorf("%q has %d", key, length)
		}
		return nil
	})
	return key, length
}

//tier:processes
func TestCountsWhatALaggingReplicaLoses(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	primary := startValkey(t, "--repl-diskless-sync-delay", "0")
	link := faultproxy.New(t, primary.Addr())
	host, port, _ := net.SplitHostPort(link.Addr())
	replica := startValkey(t, "--replicaof", host+" "+port)
	primary.Do("SET", "replicated", "1")
	primary.Do("WAIT", "1", "0")
	primary.Do("DEL", "replicated")
	file := filepath.Join(t.TempDir(), "durability.html")
	r := start(t, untilLimit+"redis://"+replica.Addr()+",redis://"+primary.Addr()+" --html "+file)
	_, length := awaitStream(t, replica, 20)
	link.Lose()
	key, _ := awaitStream(t, primary, length+200)
	primary.Do("CLIENT", "PAUSE", "600000", "WRITE") // every write that it has applied now has its reply
	_, acknowledged := awaitStream(t, primary, 0)
	kept, _ := strconv.Atoi(replica.Do("XLEN", key))
	primary.Kill()
	replica.Do("REPLICAOF", "NO", "ONE")

	var got watchReport
	r.exits(1, "acknowledged messages are lost").report(&got)
	if lost := int64(acknowledged - kept); got.Balance.Lost != lost || got.Unknown != 0 || got.Balance.Duplicates != 0 ||
		got.Balance.Acknowledged <= int64(acknowledged) || replica.Do("DBSIZE") != "0" {
		t.Errorf("%+v; the primary acknowledged %d, and the replica lacked %d", got, acknowledged, lost)
	}
	if strings.Contains(got.FirstError, "READONLY") {
		t.Errorf("a client began at the replica: %s", got.FirstError)
	}
	inOrder(t, readFile(t, file), fmt.Sprintf("Valkey lost %s of", bench.FormatCount(float64(got.Balance.Lost))), "<svg", " lost</text>")
}

func TestEvictionAndAnUnreadableServerAreNoLoss(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for why, fault := range map[string]func(*redistest.Server){
		"evicted keys": func(s *redistest.Server) {
			s.Do("CONFIG", "SET", "maxmemory", "1")
			s.Do("CONFIG", "SET", "maxmemory", "0")
		},
		"no one primary": (*redistest.Server).Kill,
	} {
		t.Run(why, func(t *testing.T) {
			t.Parallel()
			s := startValkey(t, "--maxmemory-policy", "allkeys-random")
			r := start(t, untilLimit+"redis://"+s.Addr())
			awaitStream(t, s, 100)
			fault(s)
			var got watchReport
			r.exits(5, why).report(&got)
			if got.Balance.Lost != 0 || got.Unknown < 50 {
				t.Errorf("%+v", got)
			}
		})
	}
}

func TestTercetLosesNothingInAFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	var http, valkey []string
	for _, n := range c.Nodes {
		http, valkey = append(http, n.URL()), append(valkey, n.Valkey)
	}
	runs := []run{start(t, untilLimit+strings.Join(http, ",")), start(t, untilLimit+"redis://"+strings.Join(valkey, ","))}
	for _, r := range runs {
		r.awaitText("fail over now")
	}
	c.Leader().Kill()
	for _, r := range runs {
		var got watchReport
		r.exits(0).report(&got)
		if b := got.Balance; b.Lost != 0 || got.Unknown != 0 || b.Acknowledged < 100 || got.Longest == 0 {
			t.Errorf("%+v", got)
		}
	}
	if topics := start(t, "topic list --server "+strings.Join(http, ",")).exits(0).Log(); strings.Contains(topics, "bench") {
		t.Errorf("data is left:\n%s", topics)
	}
}

func readFile(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestFirstInterruptCountsAndSecondAborts(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	s := startValkey(t)
	r := start(t, untilInterrupt+"redis://"+s.Addr())
	key, _ := awaitStream(t, s, 100)
	s.Do("XTRIM", key, "MAXLEN", "50")
	var got watchReport
	r.interrupt().exits(1, "acknowledged messages are lost").report(&got)
	if got.Balance.Lost < 50 || got.Balance.Acknowledged <= got.Balance.Lost || s.Do("DBSIZE") != "0" {
		t.Errorf("%+v, and %s keys are left", got, s.Do("DBSIZE"))
	}

	r = start(t, untilInterrupt+"redis://"+s.Addr())
	awaitStream(t, s, 10)
	s.Do("ACL", "SETUSER", "default", "-xrange") // so that the reading does not end
	r.interrupt().awaitText("Reading every message back")
	r.interrupt().exits(5, "unknown whether messages are lost")
	if s.Do("DBSIZE") != "0" {
		t.Errorf("%s is left", s.Do("RANDOMKEY"))
	}
}

// The run has its own cluster, and is interrupted while a disk is slow.
func TestOwnClusterWithSlowDisks(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, kind := range []bench.FaultKind{bench.FaultSlowFollower, bench.FaultSlowLeader} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			file := filepath.Join(dir, "durability.html")
			r := start(t, fmt.Sprintf("bench durability -o json --duration 10m --rate 200 --every 1s --faults %s --dir %s --html %s", kind, dir, file))
			r.awaitText(string(kind) + " of n")
			var got bench.DurabilityReport
			r.interrupt().exits(0).report(&got)
			if len(got.Faults) == 0 || got.Faults[0].Kind != kind || got.Balance.Acknowledged == 0 || len(got.Zones) != 3 {
				t.Errorf("%+v", got)
			}
			inOrder(t, readFile(t, file), "Tercet lost none of", "n3 alone", "<svg", string(kind)+" n", "3 nodes share one file system")
		})
	}
}
