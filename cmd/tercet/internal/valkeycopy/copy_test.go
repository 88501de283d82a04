package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// server is a server under test, with a client of one database.
type server struct {
	t      *testing.T
	target gateway.Target
	client valkey.Client
	// process is set for a Valkey server, and nodes for a cluster of them.
	process *os.Process
	nodes   []*server
}

func dial(t *testing.T, target gateway.Target) *server {
	t.Helper()
	s := &server{t: t, target: target}
	until(t, "a connection", func() bool {
		client, err := target.Dial()
		s.client = client
		return err == nil
	})
	t.Cleanup(s.client.Close)
	return s
}

var until = testenv.Eventually

func startTercet(t *testing.T) *server { return serveNode(t, nodetest.Start(t, 1)[0]) }

func serveNode(t *testing.T, node compat.Backend) *server {
	port, err := compat.New(compat.Options{Backend: node, Logger: hclog.NewNullLogger(), Limits: compat.Limits{RequestTimeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	addr := testenv.Serve(t, port.Serve)
	t.Cleanup(func() { port.Close() })
	return dial(t, gateway.Target{Addr: addr})
}

func freePort(t *testing.T) string {
	port, err := freeport.Choose(1)
	if err != nil {
		t.Fatal(err)
	}
	return strconv.Itoa(port)
}

func startValkey(t *testing.T, args ...string) *server {
	r := redistest.StartProgram(t, "valkey-server", args...)
	s := dial(t, gateway.Target{Addr: r.Addr(), Mode: gateway.Single})
	s.process = r.Process()
	return s
}

// startCluster starts two shards, the first of which has a replica.
func startCluster(t *testing.T) *server { return startShards(t, "0 8000", "8001 16383", "") }

// startShards starts three nodes with these slots. If the last has none, it replicates the first.
func startShards(t *testing.T, ranges ...string) *server {
	var nodes []*server
	for i, slots := range ranges {
		bus := freePort(t)
		node := startValkey(t, "--cluster-enabled", "yes", "--cluster-port", bus, "--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1")
		nodes = append(nodes, node)
		if slots != "" {
			node.run("CLUSTER ADDSLOTSRANGE "+slots, fmt.Sprint("CLUSTER SET-CONFIG-EPOCH ", i+1))
		}
		for _, other := range nodes[:i] {
			other.run("CLUSTER MEET " + strings.Replace(node.target.Addr, ":", " ", 1) + " " + bus)
		}
	}
	for _, node := range nodes {
		until(t, "the cluster", func() bool {
			return strings.Contains(node.do("CLUSTER", "INFO"), "cluster_state:ok") && strings.Count(node.do("CLUSTER", "NODES"), "master") == 3
		})
	}
	if ranges[2] == "" {
		nodes[2].do("CLUSTER", "REPLICATE", nodes[0].do("CLUSTER", "MYID"))
		until(t, "the replica", func() bool { return strings.Contains(nodes[0].do("CLUSTER", "SLOTS"), nodes[2].do("CLUSTER", "MYID")) })
	}
	s := dial(t, gateway.Target{Addr: nodes[0].target.Addr})
	s.nodes = nodes
	return s
}

func (s *server) database(n int) *server {
	target := s.target
	target.Database = n
	return dial(s.t, target)
}

// do returns a reply as text, with the fields of maps in order.
func (s *server) do(args ...string) string {
	s.t.Helper()
	key := min(len(args)-1, 1)
	if args[0] == "XGROUP" || args[0] == "XINFO" {
		key = 2
	}
	reply, err := s.client.Do(s.t.Context(), s.client.B().Arbitrary(args[:max(key, 1)]...).Keys(args[max(key, 1):key+1]...).Args(args[key+1:]...).Build()).ToAny()
	if err != nil && !valkey.IsValkeyNil(err) {
		s.t.Fatalf("%.100q: %v", args, err)
	}
	return fmt.Sprint(reply)
}

func (s *server) run(commands ...string) {
	s.t.Helper()
	for _, command := range commands {
		s.do(strings.Fields(command)...)
	}
}

func copyKeys(t *testing.T, from, to *server, o Options) Report {
	t.Helper()
	o.From, o.To = from.target, to.target
	if o.Warn == nil {
		o.Warn = func(text string) { t.Log(text) }
	}
	report, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func expect(t *testing.T, r Report, want string) {
	t.Helper()
	got := fmt.Sprintf("copied %d, deleted %d, keys %d, missing %d, different %d, extra %d", r.Copied, r.Deleted, r.Keys, r.Missing, r.Different, r.Extra)
	if got != want || r.Equal != (r.Missing+r.Different == 0) {
		t.Fatalf("%s, equal %v, %v\nwant %s", got, r.Equal, r.Differences, want)
	}
}

const far = "4102444800000"

// fill creates fillKeys keys: every type, small and of several batches.
func fill(s *server) {
	s.run("SET text hello PXAT "+far, "SET {tag}counter 7", "SET odd}name 1", "RPUSH list a b a", "SADD set 1 x", "HSET hash f 1 g 2",
		"ZADD scores inf top -inf bottom 0.1 tenth 1e300 huge 9007199254740993 exact", "PEXPIREAT scores "+far,
		"XADD events 1-1 f 1 f 2", "XADD events 2-1 f 2", "XADD events 3-1 f 3", "XADD events 4-1 f 4", "XGROUP CREATE events billing 0", "XGROUP CREATE events idle $",
		"XCLAIM events billing ann 0 1-1 FORCE RETRYCOUNT 5 IDLE 500000", "XCLAIM events billing bob 0 2-1 FORCE RETRYCOUNT 1", "XGROUP SETID events billing 2-1 ENTRIESREAD 2",
		"XGROUP CREATECONSUMER events idle carl", "XDEL events 4-1", "XGROUP CREATE empty g 0 MKSTREAM", "XADD trimmed MAXLEN 0 9-9 f v")
	s.do("SET", "\x00\xff binary\r\n", "")
	s.do("SET", "long", strings.Repeat("0123456", batchBytes/3))
	numbers := make([]string, 2*(batchElements+100))
	for i := range numbers {
		numbers[i] = strconv.Itoa(i)
	}
	for _, name := range []string{"RPUSH", "SADD", "HSET", "ZADD"} {
		s.do(slices.Concat([]string{name, "long " + name}, numbers)...)
	}
}

const fillKeys = 16

// expectSame compares what fill creates through other commands than the copy uses.
func expectSame(t *testing.T, a, b *server) {
	t.Helper()
	queries := [][]string{{"GET", "\x00\xff binary\r\n"}, {"LRANGE", "long RPUSH", "0", "-1"}, {"SORT", "long SADD"}, {"HGETALL", "long HSET"}, {"ZRANGE", "long ZADD", "0", "-1", "WITHSCORES"}}
	for _, query := range []string{
		"GET text", "PEXPIRETIME text", "GET {tag}counter", "GET odd}name", "GET long", "LRANGE list 0 -1", "PEXPIRETIME list", "SORT set ALPHA", "HGETALL hash",
		"ZRANGE scores 0 -1 WITHSCORES", "PEXPIRETIME scores", "XRANGE events - +", "XINFO GROUPS events", "XPENDING events billing", "XINFO GROUPS empty", "TYPE trimmed",
	} {
		queries = append(queries, strings.Fields(query))
	}
	for _, query := range queries {
		if x, y := a.do(query...), b.do(query...); x != y {
			t.Errorf("%q: %.300s and %.300s", query, x, y)
		}
	}
	for query, want := range map[string]string{
		"XPENDING events billing IDLE 500000 - + 10": " 5]]", "XINFO STREAM trimmed": "last-generated-id:9-9", "XINFO STREAM events": "max-deleted-entry-id:4-1",
		"XINFO CONSUMERS events idle": "name:carl",
	} {
		if got := b.do(strings.Fields(query)...); !strings.Contains(got, want) {
			t.Errorf("%s: %s lacks %s", query, got, want)
		}
	}
}

func TestCopy(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	fill(from)
	from.database(15).run("SET text other")
	var last Progress
	expect(t, copyKeys(t, from, to, Options{Progress: func(p Progress) { last = p }}), "copied 17, deleted 0, keys 17, missing 0, different 0, extra 0")
	if !last.Comparing || last.Keys != fillKeys+1 || last.Fraction != 1 {
		t.Errorf("the last progress is %+v", last)
	}
	expectSame(t, from, to)
	if got := to.database(15).do("GET", "text"); got != "other" {
		t.Errorf("database 15 has %s", got)
	}

	t.Log("the comparison notices each kind of change, and only --replace and --delete undo them")
	to.run("PERSIST text", "DEL {tag}counter", "LMOVE list list LEFT RIGHT", "SREM set x", "HSET hash f 2", "ZINCRBY scores 1 tenth", "SETRANGE long 600000 x",
		"XACK events billing 2-1", "XGROUP DESTROY empty g", "XSETID trimmed 10-0", "DEL odd}name", "RPUSH odd}name 1", "SET stranger 1")
	expect(t, copyKeys(t, from, to, Options{VerifyOnly: true}), "copied 0, deleted 0, keys 17, missing 1, different 10, extra 1")
	expect(t, copyKeys(t, from, to, Options{}), "copied 1, deleted 0, keys 17, missing 0, different 10, extra 1")
	expect(t, copyKeys(t, from, to, Options{Replace: true, Delete: true, Match: "[hl]*"}), "copied 3, deleted 0, keys 7, missing 0, different 0, extra 0")
	expect(t, copyKeys(t, from, to, Options{Replace: true, Delete: true}), "copied 7, deleted 1, keys 17, missing 0, different 0, extra 0")
	expectSame(t, from, to)

	expect(t, copyKeys(t, from.database(15), from.database(3), Options{OneDatabase: true}), "copied 1, deleted 0, keys 1, missing 0, different 0, extra 0")
	alias := from.target
	alias.Addr = strings.Replace(alias.Addr, "127.0.0.1", "localhost", 1)
	if _, err := Run(t.Context(), Options{From: from.target, To: alias}); !errors.Is(err, errSameServer) {
		t.Errorf("a copy onto itself: %v", err)
	}
}

func TestRepeatAfterInterruption(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	item := strings.Repeat("x", batchBytes/2)
	for range 12 {
		from.do("RPUSH", "list", item)
	}
	ctx, cancel := context.WithCancel(t.Context())
	_, err := Run(ctx, Options{From: from.target, To: to.target, Progress: func(p Progress) {
		if p.Bytes > 2*batchBytes {
			cancel()
		}
	}})
	if keys := to.do("KEYS", "*"); !errors.Is(err, context.Canceled) || !isTemporary(strings.Trim(keys, "[]")) {
		t.Fatalf("the interrupted run gave %v and left %s", err, keys)
	}
	expect(t, copyKeys(t, from, to, Options{Match: "*st"}), "copied 1, deleted 0, keys 1, missing 0, different 0, extra 0")
	if keys, n := to.do("KEYS", "*"), to.do("LLEN", "list"); keys != "[list]" || n != "12" {
		t.Errorf("keys %s, length %s", keys, n)
	}
}

func TestStateOutsideAStream(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	from.run("XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XGROUP CREATE s g $", "XCLAIM s g ann 0 1-1 2-1 3-1 FORCE", "XDEL s 1-1",
		"XNACK s g FAIL IDS 1 2-1", "XADD s IDMP producer 1 DELAY 600 * f v")
	var warnings []string
	expect(t, copyKeys(t, from, to, Options{Partial: true, Warn: func(text string) { warnings = append(warnings, text) }}), "copied 1, deleted 0, keys 1, missing 0, different 0, extra 0")
	if len(warnings) != 2 {
		t.Errorf("want warnings of the deleted entry and of the delayed message: %q", warnings)
	}
	if got := to.do("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", ">"); !strings.Contains(got, "2-1") || strings.Contains(got, "3-1") {
		t.Errorf("the next reader gets %s, want the released entry", got)
	}
}

func TestPagesAdaptToTheElements(t *testing.T) {
	for size, want := range map[int]int{1: batchElements, batchBytes / 4: 4, 10 * batchBytes: 1} {
		pages, last := 0, 0
		err := paginate(func(count int) (int, bool, error) {
			pages, last = pages+1, count
			return count * size, pages < 10, nil
		})
		if err != nil || last != want {
			t.Errorf("elements of %d bytes: pages of %d, want %d; %v", size, last, want, err)
		}
	}
}

// The users have the permissions that docs/from-elasticache.md lists.
func TestValkeyThereAndBack(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	origin, tercet, back := startValkey(t), startTercet(t), startValkey(t)
	fill(origin)
	origin.run("HSET session a 1 b 2", "HPEXPIREAT session "+far+" FIELDS 1 a", "PFADD visitors a b c", "SETBIT bits 100 1")
	origin.database(9).run("SET text other")
	for _, hop := range [][2]*server{{origin, tercet}, {tercet, back}} {
		from, to := *hop[0], *hop[1]
		from.run("ACL SETUSER reader on >secret ~* +@read +@connection")
		to.run("ACL SETUSER writer on >secret ~* +@read +@write +@connection")
		from.target.Username, from.target.Password, to.target.Username, to.target.Password = "reader", "secret", "writer", "secret"
		expect(t, copyKeys(t, &from, &to, Options{}), "copied 20, deleted 0, keys 20, missing 0, different 0, extra 0")
		expectSame(t, origin, &to)
		got := to.do("HPEXPIRETIME", "session", "FIELDS", "2", "a", "b") + to.do("PFCOUNT", "visitors") + to.do("BITPOS", "bits", "1")
		if want := "[" + far + " -1]3100"; got != want {
			t.Errorf("field expiry, count and bit: %s, want %s", got, want)
		}
	}
}

func TestClusterMode(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, tercet := startCluster(t), startTercet(t)
	fill(cluster)
	expect(t, copyKeys(t, cluster, tercet, Options{}), "copied 16, deleted 0, keys 16, missing 0, different 0, extra 0")
	expectSame(t, cluster, tercet)
	for _, node := range cluster.client.Nodes() {
		node.Do(t.Context(), node.B().Flushall().Build()) // The replica refuses.
	}
	expect(t, copyKeys(t, tercet, cluster, Options{}), "copied 16, deleted 0, keys 16, missing 0, different 0, extra 0")
	expectSame(t, tercet, cluster)

	tercet.database(1).run("SET k v")
	if _, err := Run(t.Context(), Options{From: tercet.target, To: cluster.target}); err == nil {
		t.Error("database 1 cannot be copied to a cluster, but there was no error")
	}
}

func TestBrokenConnections(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startValkey(t)
	fill(from)
	for i := range 3 * scanCount {
		from.run(fmt.Sprint("RPUSH k", i, " a b"))
	}
	next := int64(500)
	report := copyKeys(t, from, to, Options{Progress: func(p Progress) {
		if p.Keys == next && next <= 1000 {
			[]*server{from, to}[next/1000].run("CLIENT KILL TYPE normal")
			next += 500
		}
	}})
	if !report.Equal || report.Keys != fillKeys+3*scanCount || report.Extra != 0 || next != 1500 {
		t.Errorf("%+v after %d keys", report, next)
	}
}
