package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// following is a run with Options.Follow.
type following struct {
	t        *testing.T
	from, to *server
	o        Options
	cutover  func()
	ended    chan struct{}
	report   Report
	err      error

	mu sync.Mutex
	// comparisons counts the passes that compared all keys.
	comparisons, readies int
	progress             Progress
	warnings             string
}

// startFollowing returns once the run is ready.
func startFollowing(t *testing.T, from, to *server, o Options) *following {
	t.Helper()
	cutover := make(chan struct{})
	f := &following{t: t, from: from, to: to, o: o, ended: make(chan struct{}), cutover: sync.OnceFunc(func() { close(cutover) })}
	o.From, o.To, o.Replace, o.Delete = from.target, to.target, true, true
	o.Follow = &Follow{Cutover: cutover, Ready: func() { f.locked(func() { f.readies++ }) }}
	o.Warn = func(text string) { f.locked(func() { f.warnings += text + "\n" }) }
	o.Progress = func(p Progress) {
		f.locked(func() {
			if p.Comparing && !f.progress.Comparing {
				f.comparisons++
			}
			f.progress = p
		})
	}
	go func() {
		defer close(f.ended)
		f.report, f.err = Run(t.Context(), o)
	}()
	t.Cleanup(func() {
		f.cutover()
		<-f.ended
		t.Log(f.err, "\n", f.warnings)
	})
	f.await("the copy to catch up", func() bool { return f.readies == 1 })
	return f
}

func (f *following) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *following) await(what string, holds func() bool) {
	f.t.Helper()
	until(f.t, what, func() (ok bool) {
		f.locked(func() { ok = holds() })
		return ok
	})
}

func (f *following) awaitWarning(text string) {
	f.t.Helper()
	f.await(text, func() bool { return strings.Contains(f.warnings, text) })
}

// finish cuts over, and checks the run's verdict against a comparison of all keys.
func (f *following) finish(keys int) {
	f.t.Helper()
	f.cutover()
	<-f.ended
	if f.err != nil || !f.report.Equal || f.report.Keys != int64(keys) {
		f.t.Fatalf("%+v, %v; want %d equal keys", f.report, f.err, keys)
	}
	expect(f.t, copyKeys(f.t, f.from, f.to, Options{VerifyOnly: true, Match: f.o.Match}), fmt.Sprintf("copied 0, deleted 0, keys %d, missing 0, different 0, extra 0", keys))
}

func (s *server) await(want string, args ...string) {
	s.t.Helper()
	until(s.t, fmt.Sprint(args, " to be ", want), func() bool { return s.do(args...) == want })
}

// transact runs commands at once, and on one of the client's connections.
func (s *server) transact(commands ...string) {
	s.t.Helper()
	var built []valkey.Completed
	for _, command := range slices.Concat([]string{"MULTI"}, commands, []string{"EXEC"}) {
		built = append(built, s.client.B().Arbitrary(strings.Fields(command)...).Build())
	}
	if err := s.client.DoMulti(s.t.Context(), built...)[len(commands)+1].Error(); err != nil {
		s.t.Fatalf("%q: %v", commands, err)
	}
}

// The users have the permissions that docs/from-elasticache.md lists. Redis 7.0 does not announce changes to groups.
//
//tier:processes
func TestFollow(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, program := range []string{"valkey-server", "redis-server"} {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			from, to := dial(t, gateway.Target{Addr: redistest.StartProgram(t, program).Addr()}), startTercet(t)
			fill(from)
			from.run("ACL SETUSER copy on >secret ~* +@read +@connection +info +function|list", "SET changed 1", "SET deleted 1", "SET moved 1", "SET renewed 1 EX 1000")
			to.run("ACL SETUSER copy on >secret ~* +@read +@write +@connection +info +function|list", "SET stranger 1")
			source, destination := *from, *to
			source.target.Username, source.target.Password, destination.target.Username, destination.target.Password = "copy", "secret", "copy", "secret"
			f := startFollowing(t, &source, &destination, Options{})

			t.Log("changes arrive before the cutover")
			from.run("DEL deleted", "MOVE moved 5", "SET expiring 1 PX 300", "PERSIST renewed", "INCR changed")
			to.await("2", "GET", "changed")
			to.database(5).await("1", "GET", "moved")
			from.await("0", "EXISTS", "expiring")
			from.database(6).run("XADD only * f v")
			to.database(6).await("1", "EXISTS", "only")
			from.database(6).run("DEL only")

			t.Log("so do those of the last moment, those to a group, and the undoing of those at the destination")
			to.run("SET text wrong", "DEL hash", "XACK events billing 1-1")
			to.database(6).run("SET stranger 1")
			from.run("INCR changed", "XGROUP CREATE trimmed late 0", "XACK events billing 2-1")
			from.do("LPUSH", "long RPUSH", "last")
			from.do("FUNCTION", "LOAD", "#!lua name=late\nredis.register_function('f', function() return 1 end)")
			f.finish(fillKeys + 3)
			expectSame(t, from, to)
			if f.comparisons != 1 || f.report.Discarded != 0 || !slices.Equal(f.report.Libraries.Copied, []string{"late"}) {
				t.Errorf("%d comparisons of all keys, %+v", f.comparisons, f.report)
			}
			// The stream has a warning only if the source has not announced its own change in the same round.
			warned := slices.DeleteFunc(slices.Sorted(strings.Lines(f.warnings)), func(line string) bool { return strings.Contains(line, `"events"`) })
			if len(warned) != 2 || !strings.Contains(warned[0], `0, key "text": another client`) || !strings.Contains(warned[1], `6, key "stranger": another client`) {
				t.Errorf("warnings: %q", warned)
			}
		})
	}
}

func TestFollowOnlyMatchingKeys(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startValkey(t)
	from.run("SET job:1:a 1")
	to.run("SET job:1:b mine", "SET other mine")
	f := startFollowing(t, from, to, Options{Match: "job:*:a"})
	from.run("SET job:2:a 1", "SET job:1:b theirs", "SET other 1", "DEL other")
	f.finish(2)
	if got := to.do("MGET", "job:1:b", "other"); got != "[mine mine]" {
		t.Errorf("the other keys are %s", got)
	}
}

func TestBusyLargeKeyIsCopiedAtTheCutover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	// The first waits for two minutes after a change, and the second for less than a second.
	from.do(slices.Concat([]string{"RPUSH", "busy"}, slices.Repeat([]string{strings.Repeat("x", settleBytes)}, 120))...)
	from.do("RPUSH", "settled", strings.Repeat("x", 2*largeBytes))
	f := startFollowing(t, from, to, Options{})
	from.run("LPUSH busy new", "LPUSH settled new")
	to.await("2", "LLEN", "settled")
	f.await("one postponed key", func() bool { return f.progress.Postponed == 1 })
	if got := to.do("LLEN", "busy"); got != "120" {
		t.Errorf("the busy list has %s elements before the cutover", got)
	}
	f.finish(2)
}

func TestFollowComparesAllKeysAfterAGap(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		fault func(from, to *server)
		keys  int
		cause string
	}{
		"reconnect":                {func(from, _ *server) { from.transact("CLIENT KILL TYPE normal", "DEL a") }, 2, "the source may have changed unnoticed"},
		"flush":                    {func(from, _ *server) { from.transact("FLUSHDB", "SET new 1") }, 2, "a flush"},
		"swap":                     {func(from, _ *server) { from.transact("SWAPDB 0 1") }, 3, "(SWAPDB)"},
		"hidden swap":              {func(from, _ *server) { from.transact("SWAPDB 0 1", "CONFIG RESETSTAT") }, 3, "(CONFIG RESETSTAT"},
		"flush of the destination": {func(_, to *server) { to.run("FLUSHALL") }, 3, "the destination may have changed unnoticed"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := startValkey(t), startValkey(t)
			from.run("SET a 0", "SET b 0")
			from.database(1).run("SET a 1")
			f := startFollowing(t, from, to, Options{})
			tc.fault(from, to)
			f.finish(tc.keys)
			if f.comparisons != 2 || !strings.Contains(f.warnings, tc.cause) {
				t.Errorf("%d comparisons of all keys; want 2, because of %q", f.comparisons, tc.cause)
			}
		})
	}
}

// After a failover, an endpoint's name leads new connections to the new primary, while old ones can stay with the old.
func TestFollowNoticesAnotherServerAtTheAddress(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	old, next, to := startValkey(t), startValkey(t), startValkey(t)
	old.run("SET k old")
	next.run("SET k next")
	proxy, endpoint := faultproxy.New(t, old.target.Addr), *old
	endpoint.target.Addr = proxy.Addr()
	f := startFollowing(t, &endpoint, to, Options{})
	proxy.Lead(next.target.Addr)
	var kills []string
	for line := range strings.Lines(strings.TrimPrefix(old.do("CLIENT", "LIST"), "txt:")) {
		if id := strings.TrimPrefix(strings.Fields(line)[0], "id="); !strings.Contains(line, "flags=tB") {
			kills = append(kills, "CLIENT KILL ID "+id)
		}
	}
	old.transact(kills...)
	f.await("the copy to catch up again", func() bool { return f.readies == 2 })
	f.finish(1)
}

func TestFollowKeepsTheCopyOfAnEmptiedSource(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	from.run("SET k v")
	f := startFollowing(t, from, to, Options{})
	from.run("FLUSHALL")
	<-f.ended
	if !errors.Is(f.err, errEmptySource) || to.do("GET", "k") != "v" {
		t.Errorf("%v, and the destination has %s keys", f.err, to.do("DBSIZE"))
	}
}

func TestFollowWithoutAnnouncements(t *testing.T) {
	t.Parallel()
	for _, lacks := range []string{"", "client|tracking", "info"} {
		t.Run(lacks, func(t *testing.T) {
			start := startTercet
			if lacks != "" {
				testenv.Integration(t)
				start = func(t *testing.T) *server {
					return startValkey(t, "--user", "default", "on", "nopass", "~*", "+@all", "-"+lacks)
				}
			}
			t.Parallel()
			from, to := start(t), startTercet(t)
			from.run("SET a 1", "SET b 1")
			f := startFollowing(t, from, to, Options{})
			if !strings.Contains(f.warnings, "the source cannot tell which keys change") || !strings.Contains(f.warnings, lacks) || to.do("DBSIZE") != "2" {
				t.Errorf("no warning, or no first copy")
			}
			from.run("DEL a", "INCR b", "SET c 1")
			f.finish(2)
		})
	}
}

func TestCutoverWaitsForAClientThatStillWrites(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	from.run("INCR n")
	f := startFollowing(t, from, to, Options{})
	f.cutover()
	f.await("the warning", func() bool {
		from.run("INCR n")
		return strings.Contains(f.warnings, `key "n" still changes`)
	})
	f.finish(1)
}

func TestCutoverDoesNotWaitForKeysThatExpire(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	// A key expires every 20 ms, and almost two seconds later at the destination, as if its clock were slow.
	const fill = "for i = 1, 6000 do redis.call('SET', i, 1, 'PXAT', string.format('%d', ARGV[1] + 20 * i)) end"
	now := time.Now().UnixMilli()
	from.do("EVAL", fill, "0", fmt.Sprint(now))
	to.do("EVAL", fill, "0", fmt.Sprint(now+expirySlack-100))
	f := startFollowing(t, from, to, Options{})
	f.cutover()
	<-f.ended
	if f.err != nil || !f.report.Equal || f.warnings != "" || from.do("DBSIZE") == "0" {
		t.Errorf("%+v", f.report)
	}
}

func TestFollowReportsAKeyThatCannotBeCopied(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startValkey(t, "--rename-command", "SADD", "")
	from.run("SET k v")
	f := startFollowing(t, from, to, Options{})
	from.run("SADD set a")
	f.awaitWarning(`key "set": not copied`)
	f.cutover()
	<-f.ended
	if f.err != nil || f.report.Equal || f.report.Keys != 2 || f.report.Missing != 1 {
		t.Errorf("%+v", f.report)
	}
}

func TestFollowEndsWhenTheDestinationIsFull(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startValkey(t)
	from.run("SET k 1")
	f := startFollowing(t, from, to, Options{})
	to.run("CONFIG SET maxmemory 1")
	from.run("INCR k")
	<-f.ended
	if !refusedWith(f.err, "OOM") || f.report.Equal {
		t.Errorf("%+v", f.report)
	}
}

func TestEarlyCutoverCancels(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	fill(from)
	cutover := make(chan struct{})
	close(cutover)
	follow := &Follow{Cutover: cutover, Ready: func() { t.Error("ready") }}
	report, err := Run(t.Context(), Options{From: from.target, To: to.target, Replace: true, Delete: true, Follow: follow})
	if !errors.Is(err, context.Canceled) || report.Equal {
		t.Errorf("%+v, %v", report, err)
	}
}

func TestFollowACluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, to := startShards(t, "0 5000", "5001 10000", "10001 16383"), startTercet(t)
	cluster.run("SET a 1")
	f := startFollowing(t, cluster, to, Options{})
	cluster.run("INCR a", "SET b 1", "SET c 1") // one in each shard
	to.await("[2 1 1]", "MGET", "a", "b", "c")
	for _, node := range slices.Backward(cluster.nodes) {
		node.run("CLUSTER SETSLOT 7 NODE " + cluster.nodes[2].do("CLUSTER", "MYID"))
	}
	f.awaitWarning(errMoved.Error())
	cluster.run("DEL b")
	f.finish(2)
}

func TestTrackerBoundsItsNames(t *testing.T) {
	tr, name := &tracker{changed: map[string]bool{}}, strings.Repeat("k", 1<<20)
	for i := range namesBytesMax >> 20 {
		if tr.gap != nil {
			t.Fatalf("a gap after %d names", i)
		}
		tr.mark(name+strconv.Itoa(i), false)
	}
	if tr.gap == nil || len(tr.changed) > 0 {
		t.Errorf("%d names are kept, and the gap is %v", len(tr.changed), tr.gap)
	}
}

func TestFollowKeepsKeysOfADatabaseThatTheSourceNeverUsed(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	from.run("SET k v")
	f, other := startFollowing(t, from, to, Options{}), to.database(2)
	other.run("SET theirs 1")
	f.cutover()
	<-f.ended
	if !errors.Is(f.err, errEmptySource) || other.do("GET", "theirs") != "1" {
		t.Errorf("%v, and the database has %s keys", f.err, other.do("DBSIZE"))
	}
}

func TestFollowFailsForADatabaseThatTheDestinationLacks(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) *server{"tracked": func(t *testing.T) *server { return startValkey(t) }, "silent": startTercet} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := start(t), startValkey(t, "--databases", "1")
			f := startFollowing(t, from, to, Options{})
			from.database(3).run("SET late 1")
			f.cutover()
			<-f.ended
			if f.report.Equal || !strings.Contains(fmt.Sprint(f.err), "database 3") {
				t.Errorf("%+v, %v", f.report, f.err)
			}
		})
	}
}

func TestFollowASourceThatDrainsDuringTheFirstCopy(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	from.run("SET job 1")
	cutover, drain := make(chan struct{}), sync.OnceFunc(func() { from.run("DEL job") })
	report := copyKeys(t, from, to, Options{Replace: true, Delete: true, Follow: &Follow{Cutover: cutover, Ready: func() { close(cutover) }},
		Progress: func(p Progress) {
			if p.Keys == 1 {
				drain()
			}
		}})
	expect(t, report, "copied 1, deleted 1, keys 0, missing 0, different 0, extra 0")
}

// The old version must not outlive a new one that expires before it has its name.
func TestOverwritingWithAnExpiredCopy(t *testing.T) {
	t.Parallel()
	to, err := connect(t.Context(), "destination", startTercet(t).target)
	if err != nil {
		t.Fatal(err)
	}
	defer to.close()
	if err := new(copier).rename(t.Context(), to, to.temporaryName("k"), "k", true); !errors.Is(err, errGone) {
		t.Errorf("%v, want %v", err, errGone)
	}
}
