package bridge

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The test binary is also the bridge process that tests kill.
const childEnv = "TERCET_TEST_BRIDGE"

func TestMain(m *testing.M) {
	if args := os.Getenv(childEnv); args != "" {
		from, to, _ := strings.Cut(args, ",")
		b, err := Open(context.Background(), Options{
			From: gateway.Target{Addr: from, Mode: gateway.Single}, To: gateway.Target{Addr: to, Mode: gateway.Single},
			Stream: "orders", BatchEntries: 100, Groups: true,
		})
		if err == nil {
			err = b.Run(context.Background(), true)
		}
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	harness.Main(m)
}

func target(s *redistest.Server) gateway.Target {
	return gateway.Target{Addr: s.Addr(), Mode: gateway.Single}
}

func seed(t *testing.T) *rand.Rand {
	n := testenv.Seed(t)
	return rand.New(rand.NewPCG(n, 0))
}

// fill appends entries in pipelines.
func fill(t *testing.T, c valkey.Client, stream string, from, n int) {
	t.Helper()
	for n > 0 {
		k := min(n, 1000)
		cmds := make([]valkey.Completed, k)
		for i := range cmds {
			cmds[i] = c.B().Xadd().Key(stream).Id("*").FieldValue().FieldValue("n", strconv.Itoa(from+i)).FieldValue("text", "entry "+strconv.Itoa(from+i)).Build()
		}
		for _, r := range c.DoMulti(t.Context(), cmds...) {
			if err := r.Error(); err != nil {
				t.Error(err)
				return
			}
		}
		from, n = from+k, n-k
	}
}

func equal(t *testing.T, b *Bridge, entries int64) {
	t.Helper()
	c, err := b.Verify(t.Context(), Comparison{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if !c.Equal() || c.Source != entries || c.Copy != entries {
		t.Fatalf("compared: %+v, want %d equal entries", c, entries)
	}
}

func TestBackfillAndWayBack(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	source, copied := from.Client(), to.Client()
	fill(t, source, "orders", 0, 12345)
	from.Do("XADD", "orders", "*", "binary", "\x01\xfe", "twice", "1", "twice", "2")
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	from.Do("XGROUP", "CREATE", "orders", "idle", "$")
	from.Do("XREADGROUP", "GROUP", "billing", "alice", "COUNT", "1500", "STREAMS", "orders", ">")
	from.Do("XREADGROUP", "GROUP", "billing", "bob", "COUNT", "10", "STREAMS", "orders", ">")

	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	var told Progress
	b.o.Progress = func(p Progress) { told = p }
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if told.Copied != 12346 || told.Lag != 0 || !told.Following {
		t.Errorf("progress %+v", told)
	}
	equal(t, b, 12346)
	same := func(args ...string) {
		t.Helper()
		a, b := from.Do(args...), to.Do(args...)
		if a != b {
			t.Errorf("%v: source %q, copy %q", args, a, b)
		}
	}
	same("XPENDING", "orders", "billing")
	same("XINFO", "GROUPS", "orders")

	// An acknowledgement and a claim at the source are carried along by the next run.
	first := strings.Fields(from.Do("XPENDING", "orders", "billing", "-", "+", "1"))[0]
	from.Do("XACK", "orders", "billing", first)
	second := strings.Fields(from.Do("XPENDING", "orders", "billing", "-", "+", "1"))[0]
	from.Do("XCLAIM", "orders", "billing", "carol", "0", second)
	fill(t, source, "orders", 12345, 100)
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, b, 12446)
	same("XPENDING", "orders", "billing")

	// The way back: the clients have switched, the copy goes on, and the source becomes its copy.
	b.Close()
	fill(t, copied, "orders", 12445, 50)
	back, err := Open(t.Context(), Options{From: target(to), To: target(from), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer back.Close()
	if err := back.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, back, 12496)

	// A stream of something else is not overwritten.
	to.Do("XADD", "other", "1-1", "a", "b")
	from.Do("XADD", "other", "2-1", "a", "b")
	if b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "other"}); err == nil {
		b.Close()
		t.Error("a stream with foreign entries was taken for a copy")
	}
}

// copyOrders fills the stream orders, copies it, and returns the bridge that did.
func copyOrders(t *testing.T, from, to *redistest.Server, n int) *Bridge {
	t.Helper()
	fill(t, from.Client(), "orders", 0, n)
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	return b
}

// TestVerifyFinds shows that the comparison sees what differs.
func TestVerifyFinds(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	b := copyOrders(t, from, to, 3000)
	equal(t, b, 3000)
	ids := strings.Fields(to.Do("XRANGE", "orders", "-", "+", "COUNT", "2500"))
	id := ids[0]
	for _, s := range ids { // an ID in the middle
		if strings.Count(s, "-") == 1 && strings.Trim(s, "0123456789-") == "" {
			id = s
		}
	}
	to.Do("XDEL", "orders", id)
	if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || c.Missing != 1 || c.FirstDifference != id {
		t.Errorf("a missing entry %s: %+v %v", id, c, err)
	}
	from.Do("XDEL", "orders", id)
	equal(t, b, 2999)
	// What the source deleted and trimmed since it was copied is no difference.
	from.Do("XDEL", "orders", strings.Fields(from.Do("XRANGE", "orders", "-", "+", "COUNT", "1"))[0])
	from.Do("XTRIM", "orders", "MAXLEN", "2900")
	before, err := b.Verify(t.Context(), Comparison{}, nil)
	if err != nil || !before.Equal() || before.Deleted != 99 || before.Source != 2900 {
		t.Errorf("deletions: %+v %v", before, err)
	}
	// The comparison goes on where it was.
	fill(t, from.Client(), "orders", 3000, 10)
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	after, err := b.Verify(t.Context(), before, nil)
	if err != nil || !after.Equal() || after.Source != 2910 || after.Deleted != 99 || after.Position == before.Position {
		t.Errorf("the comparison went on: %+v %v", after, err)
	}
	last := strings.Fields(from.Do("XREVRANGE", "orders", "+", "-", "COUNT", "1"))[0]
	to.Do("DEL", "orders")
	to.Do("XADD", "orders", last, "n", "other")
	if c, err := b.Verify(t.Context(), after, nil); err != nil || c.Different+c.Missing != 0 {
		t.Errorf("entries that were compared before are compared again: %+v %v", c, err)
	}
	if c, err := b.Verify(t.Context(), before, nil); err != nil || c.Different != 1 || c.Missing != 9 {
		t.Errorf("a different entry: %+v %v", c, err)
	}
}

// TestForeignAmongCopied adds an entry to the copy while a bridge is away. That the source has deleted a later one since does not hide it.
func TestForeignAmongCopied(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	from.Do("XADD", "orders", "10-1", "n", "1")
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	to.Do("XADD", "orders", "15-1", "n", "1.5")
	for _, id := range []string{"20-1", "30-1"} {
		from.Do("XADD", "orders", id, "n", "2")
	}
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	from.Do("XDEL", "orders", "30-1")
	if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || c.Foreign != 1 || c.Deleted != 1 || c.Equal() {
		t.Errorf("a foreign entry and a deleted one: %+v %v", c, err)
	}
}

// TestBusySource copies from a source that has something new whenever it is asked: the copy is complete once it has what was there at the
// beginning, and groups are carried along meanwhile.
func TestBusySource(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	source := from.Client()
	fill(t, source, "orders", 0, 500)
	from.Do("XTRIM", "orders", "MAXLEN", "400")
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	from.Do("XREADGROUP", "GROUP", "billing", "alice", "COUNT", "5", "STREAMS", "orders", ">")
	busy, front := startCutting(t, from, nil, func(sent []byte) {
		if bytes.Contains(sent, []byte("XREAD\r\n")) {
			fill(t, source, "orders", 500, 1)
		}
	})
	b, err := Open(t.Context(), Options{From: front, To: target(to), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(hasty(t))
	ended := make(chan error, 1)
	go func() { ended <- b.Run(ctx, true) }()
	testenv.Until(t, "the group to be carried along", func() error {
		if to.Do("EXISTS", "orders") == "1" && strings.HasPrefix(to.Do("XINFO", "GROUPS", "orders"), "name\nbilling\nconsumers\n1\npending\n5\n") {
			return nil
		}
		return errors.New("the copy has no such group")
	})
	stop()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("following ended with %v", err)
	}
	if err := b.Run(hasty(t), false); err != nil {
		t.Errorf("the copy is never complete: %v", err)
	}
	if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || !c.Equal() || c.Source < 400 {
		t.Errorf("compared: %+v %v", c, err)
	}
	b.Close()
	busy.proxy.Close()
}

// TestForeign shows that an entry of the copy that the source never had is a difference.
func TestForeign(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	from.Do("XADD", "orders", "10-1", "n", "1")
	from.Do("XADD", "orders", "20-1", "n", "2")
	to.Do("XADD", "orders", "10-1", "n", "1")
	to.Do("XADD", "orders", "15-1", "n", "1.5")
	to.Do("XADD", "orders", "20-1", "n", "2")
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || c.Foreign != 1 || c.FirstDifference != "15-1" {
		t.Errorf("a foreign entry: %+v %v", c, err)
	}
}

// TestDeletedCopy deletes a copy to begin anew, as is told where it holds foreign entries. The record beside it does not count then.
func TestDeletedCopy(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 100)
	fill(t, from.Client(), "one", 0, 1)
	run := func(stream string, n int64) {
		t.Helper()
		b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: stream, Groups: n > 1})
		if err == nil {
			defer b.Close()
			err = b.Run(t.Context(), false)
		}
		if err != nil {
			t.Fatal(err)
		}
		equal(t, b, n)
	}
	for stream, n := range map[string]int64{"orders": 100, "one": 1} {
		run(stream, n)
		to.Do("DEL", stream)
		run(stream, n)
	}
}

// TestNewer has a producer go on after the last run of a migration.
func TestNewer(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	b := copyOrders(t, from, to, 10)
	late := ""
	for range 2 {
		if id, err := b.Newer(t.Context()); err != nil || id != late {
			t.Errorf("the source has %q, %v, want %q", id, err, late)
		}
		late = from.Do("XADD", "orders", "*", "n", "late")
	}
}

// TestKilledAfterRefusal ends a bridge between a transaction whose entry was refused and the one that takes its record back.
func TestKilledAfterRefusal(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	open := func() *Bridge {
		t.Helper()
		b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
		if err == nil {
			err = b.Run(t.Context(), false)
		}
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	fill(t, from.Client(), "orders", 0, 100)
	b := open()
	refused := []entry{{from.Do("XADD", "orders", "*", "large", "x"), []string{"large", "x"}}}
	_, err := b.transact(t.Context(), b.after(refused), func(c valkey.Client) []valkey.Completed {
		return []valkey.Completed{c.B().Xadd().Key("orders").Id("0-1").FieldValue().FieldValue("large", "x").Build()}
	})
	if err != nil {
		t.Fatal(err)
	}
	b.Close()
	b = open()
	defer b.Close()
	equal(t, b, 101)
	if b.Copied != 101 {
		t.Errorf("the record counts %d entries", b.Copied)
	}
}

// TestKilled kills the bridge process again and again while the source grows: the copy has every entry once.
//
//tier:processes
func TestKilled(t *testing.T) {
	testenv.Integration(t)
	rnd := seed(t)
	total, kills := harness.Scale(20_000, 1_000_000), harness.Scale(8, 40)
	from, to := redistest.Start(t), redistest.Start(t)
	source, copied := from.Client(), to.Client()
	fill(t, source, "orders", 0, total/2)
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	filled := make(chan struct{})
	go func() {
		defer close(filled)
		for n := total / 2; n < total; n += 500 {
			fill(t, source, "orders", n, min(500, total-n))
		}
	}()
	length := func() int64 {
		n, err := copied.Do(t.Context(), copied.B().Xlen().Key("orders").Build()).AsInt64()
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	for range kills {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), childEnv+"="+from.Addr()+","+to.Addr())
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		// It is killed in the middle of its work: after a random number of entries more.
		goal := min(length()+1+rnd.Int64N(int64(total/kills)), int64(total))
		testenv.Until(t, "the bridge to go on", func() error {
			if n := length(); n < goal {
				return fmt.Errorf("%d of %d", n, goal)
			}
			return nil
		})
		cmd.Process.Kill()
		cmd.Wait()
	}
	<-filled
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	before := b.Copied
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, b, int64(total))
	if b.Copied != int64(total) {
		t.Errorf("the record counts %d entries, %d were copied", b.Copied, total)
	}
	t.Logf("%d entries, %d kills, %d of them copied by the last bridge", total, kills, b.Copied-before)
}

// TestTwoBridges lets two bridges write one copy: one of them gives up, and the copy is right.
func TestTwoBridges(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 20_000)
	results := make(chan error, 2)
	var bridges []*Bridge
	for range 2 {
		b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders", BatchEntries: 50})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		bridges = append(bridges, b)
	}
	for _, b := range bridges {
		go func() { results <- b.Run(t.Context(), false) }()
	}
	elsewhere := 0
	for range bridges {
		if err := <-results; errors.Is(err, errOtherBridge) {
			elsewhere++
		} else if err != nil {
			t.Error(err)
		}
	}
	if elsewhere > 1 {
		t.Error("both bridges gave up")
	}
	last, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer last.Close()
	if err := last.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, last, 20_000)
}

// TestGroupsElsewhere has a bridge that carries nothing but groups meet a record that a failover took back, and then one that another bridge wrote.
func TestGroupsElsewhere(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 10)
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	run := func() error {
		from.Do("XREADGROUP", "GROUP", "billing", "alice", "COUNT", "2", "STREAMS", "orders", ">")
		return b.Run(hasty(t), false)
	}
	move := func(turns int64) {
		t.Helper()
		rec, err := parseRecord(to.Do("GET", b.key))
		if err != nil {
			t.Fatal(err)
		}
		rec.Turn += uint64(turns)
		to.Do("SET", b.key, rec.text())
	}
	if err := run(); err != nil {
		t.Fatal(err)
	}
	move(-1)
	if err := run(); err != nil {
		t.Errorf("behind a failover: %v", err)
	}
	if here, there := from.Do("XPENDING", "orders", "billing"), to.Do("XPENDING", "orders", "billing"); here != there || !strings.HasPrefix(here, "4") {
		t.Errorf("pending at the source %q, in the copy %q", here, there)
	}
	move(5)
	if err := run(); !errors.Is(err, errOtherBridge) {
		t.Errorf("behind another bridge: %v", err)
	}
}

// cutting stands before a server and breaks a connection after every third EXEC, when the server has carried it out and
// before its answer is passed on.
type cutting struct {
	proxy *faultproxy.Proxy
	execs atomic.Int64
	cuts  atomic.Int64
	// cut is called when an answer was lost, before with what goes to the server.
	cut    func()
	before func([]byte)
}

func (c *cutting) serve(l *faultproxy.Link) {
	var cut atomic.Bool
	l.Forward(func(request []byte) bool {
		if c.before != nil && len(request) > 0 {
			c.before(request)
		}
		if bytes.Contains(request, []byte("EXEC\r\n")) && c.execs.Add(1)%3 == 0 {
			cut.Store(true)
			c.cuts.Add(1)
		}
		return true
	}, func(reply []byte) bool {
		lose := cut.Load() && bytes.Contains(reply, []byte("*"))
		if lose {
			c.cut()
		}
		return !lose
	})
}

// startCutting puts a cutting before a server.
func startCutting(t *testing.T, server *redistest.Server, cut func(), before func([]byte)) (*cutting, gateway.Target) {
	c := &cutting{cut: cut, before: before}
	c.proxy = faultproxy.Start(t, faultproxy.Options{Target: server.Addr(), Serve: c.serve})
	return c, gateway.Target{Addr: c.proxy.Addr(), Mode: gateway.Single}
}

// ended closes a bridge that copied 3000 entries, unless err says otherwise, and the cutting before its server.
func (c *cutting) ended(t *testing.T, b *Bridge, err error) {
	if err == nil {
		equal(t, b, 3000)
	}
	if b.Copied != 3000 {
		t.Errorf("%d entries are recorded", b.Copied)
	}
	b.Close()
	c.proxy.Close()
}

// TestLostAnswers loses the answers of transactions that happened: the record tells, and nothing is copied twice.
func TestLostAnswers(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 3000)
	c, front := startCutting(t, to, func() {}, nil)
	b, err := Open(t.Context(), Options{From: target(from), To: front, Stream: "orders", BatchEntries: 300})
	if err != nil {
		t.Fatal(err)
	}
	err = b.Run(t.Context(), false)
	c.ended(t, b, err)
	if err != nil || c.cuts.Load() == 0 {
		t.Fatalf("%v; %d answers were lost", err, c.cuts.Load())
	}
	t.Logf("%d of %d answers were lost", c.cuts.Load(), c.execs.Load())
}

// TestLostRefusals loses the answers of transactions whose last entry was refused.
func TestLostRefusals(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 3000)
	last := regexp.MustCompile(`(?s).*XADD\r\n\$6\r\norders\r\n\$\d+\r\n1`)
	var execs, refused atomic.Int64
	c, front := startCutting(t, to, func() {}, func(sent []byte) {
		if bytes.Contains(sent, []byte("EXEC\r\n")) && execs.Add(1)%3 == 0 { // whose answer will be lost
			if m := last.FindIndex(sent); m != nil {
				sent[m[1]-1] = '0' // an ID of long ago
				refused.Add(1)
			}
		}
	})
	b, err := Open(t.Context(), Options{From: target(from), To: front, Stream: "orders", BatchEntries: 100})
	if err != nil {
		t.Fatal(err)
	}
	err = b.Run(t.Context(), false)
	c.ended(t, b, err)
	if err != nil || refused.Load() == 0 {
		t.Fatalf("%v; %d entries were refused", err, refused.Load())
	}
}

// TestInterrupted ends a run in the middle of a transaction that happens, as a migration that is told to finish does. The
// next run goes on behind it: it is not taken for another bridge's.
func TestInterrupted(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 3000)
	var stop atomic.Pointer[context.CancelFunc]
	c, front := startCutting(t, to, func() { (*stop.Load())() }, nil)
	b, err := Open(t.Context(), Options{From: target(from), To: front, Stream: "orders", BatchEntries: 300})
	if err != nil {
		t.Fatal(err)
	}
	interrupted := 0
	for {
		ctx, cancel := context.WithCancel(t.Context())
		stop.Store(&cancel)
		err = b.Run(ctx, false)
		cancel()
		if !errors.Is(err, context.Canceled) {
			break
		}
		interrupted++
		b.o.BatchEntries = 300 + interrupted // the next transaction is not the same one
	}
	c.ended(t, b, err)
	if err != nil || interrupted == 0 {
		t.Fatalf("%v; %d runs were interrupted", err, interrupted)
	}
}

// TestLateTransactionOfPredecessor commits a transaction of a killed bridge after its successor has read the record.
func TestLateTransactionOfPredecessor(t *testing.T) {
	testenv.Integration(t)
	for name, entries := range map[string]int{"groups": 0, "entries": 5} {
		t.Run(name, func(t *testing.T) {
			from, to := redistest.Start(t), redistest.Start(t)
			killed := copyOrders(t, from, to, 10)
			b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
			fill(t, from.Client(), "orders", 10, entries)
			if entries > 0 {
				err = killed.Run(t.Context(), false)
			} else {
				_, err = killed.transact(t.Context(), killed.record, func(valkey.Client) []valkey.Completed { return nil })
			}
			if err != nil {
				t.Fatal(err)
			}
			fill(t, from.Client(), "orders", 10+entries, 20-entries)
			if err := b.Run(t.Context(), false); err != nil {
				t.Fatal(err)
			}
			equal(t, b, 30)

			// A bridge that is still running is refused.
			if err := killed.Run(t.Context(), false); !errors.Is(err, errOtherBridge) {
				t.Errorf("the older bridge: %v", err)
			}
		})
	}
}

// TestSecondChangeIsAnotherBridge changes the record twice before a new bridge has committed anything itself.
func TestSecondChangeIsAnotherBridge(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	running := copyOrders(t, from, to, 10)
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	for i, want := range []error{nil, errOtherBridge} {
		fill(t, from.Client(), "orders", 10+5*i, 5)
		if err := running.Run(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if err := b.Run(t.Context(), false); !errors.Is(err, want) {
			t.Fatalf("after change %d: %v, want %v", i+1, err, want)
		}
	}
}

// TestSameTransactionOfAnotherBridge has two bridges copy the same batch from the same record. The second must not take the first one's
// commit for a commit of its own whose reply was lost.
func TestSameTransactionOfAnotherBridge(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	first := copyOrders(t, from, to, 10)
	second, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	next := []entry{{id: from.Do("XADD", "orders", "*", "n", "10"), pairs: []string{"n", "10"}}}
	if err := first.store(t.Context(), next); err != nil {
		t.Fatal(err)
	}
	if err := second.store(t.Context(), next); !errors.Is(err, errOtherBridge) {
		t.Errorf("the second bridge: %v, want %v", err, errOtherBridge)
	}
	equal(t, first, 11)
}
