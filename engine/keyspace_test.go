package engine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func showReply(v kv.Value) string {
	switch {
	case v.IsNull():
		return "nil"
	case v.Type == kv.TypeInt:
		return fmt.Sprint(v.Int)
	case v.Bytes != nil:
		return string(v.Bytes)
	}
	var items []string
	for _, item := range v.Items {
		items = append(items, showReply(item))
	}
	return fmt.Sprint(items)
}

// call runs a command of engine/kv in a database and returns its reply, or the name of its refusal.
func (l *testLog) call(db uint8, line string) string {
	l.t.Helper()
	c := callOf(line)
	c.DB = db
	var encoded []byte
	if kv.Lookup(c.Args[0]).Writes() {
		r := l.do(c)
		if r.Code != errs.OK {
			return r.Code.String()
		}
		encoded = r.Stream.Value
	} else {
		q := readOf(line)
		q.DB = db
		encoded = l.ask(*q).Value
	}
	v, err := kv.Decode(encoded)
	if err != nil {
		l.t.Fatal(err)
	}
	return showReply(v)
}

// calls runs lines of the form "command -> reply".
func (l *testLog) calls(db uint8, lines ...string) {
	l.t.Helper()
	for _, line := range lines {
		command, reply, _ := strings.Cut(line, " -> ")
		if got := l.call(db, command); got != reply {
			l.t.Fatalf("%.80s in database %d: got %.200q, want %q", command, db, got, reply)
		}
	}
}

func (l *testLog) initLevel(level uint32) {
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
}

func (l *testLog) watch(name string) *proto.Exec {
	version := l.ask(proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{name}}}).Keys[0].Version
	return &proto.Exec{Watches: []proto.Watch{{Key: name, Version: version}}, Ops: []proto.ExecOp{{Command: &proto.KeyDelete{Keys: []string{"unused"}}}}}
}

// storedRows counts the rows of a kind in Pebble.
func (l *testLog) storedRows(kind byte) (n int) {
	if err := l.e.shard.Store.Scan(kind, func(_, _ []byte) error { n++; return nil }); err != nil {
		l.t.Fatal(err)
	}
	return n
}

// pushMany gives a list n more elements of 500 bytes.
func (l *testLog) pushMany(db uint8, key string, n int) {
	l.call(db, "rpush "+key+strings.Repeat(" "+strings.Repeat("x", 500), n))
}

func TestKeyMigration(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level2)
		odd, long := kv.Qualify(1, "odd"), strings.Repeat("x", limits.StringBytesMax)
		for key, value := range map[string]string{"plain": "41", "empty": "", "long": long, odd + "string": "v"} {
			l.do(&proto.StringSet{Key: key, Value: []byte(value)})
		}
		l.do(&proto.StringSet{Key: "lock", Value: []byte("v"), By: proto.Deadline{Set: true, Ms: 5000}})
		l.add("stream", sid(1, 0), "a", "1")
		l.add(odd, sid(2, 0), "b", "2")
		l.do(&proto.KeyExpire{Key: odd, By: proto.Deadline{Set: true, Ms: 9000}})
		watches := []*proto.Exec{l.watch("plain"), l.watch("stream"), l.watch("missing")}
		l.checkpoint()
		want(t, "rows of level 3 at level 2", l.storedRows(store.RowKeyspace)+l.storedRows(store.RowKeyspaceHash), 0)
		again()
		l.do(&proto.Level{Level: feature.Level3})
		again()
		for _, x := range watches {
			want(t, "WATCH of "+x.Watches[0].Key, l.do(x).Code, errs.OK)
		}
		l.calls(0, "dbsize -> 7", "incr plain -> 42", "strlen empty -> 0", "exists empty -> 1", "get long -> "+long, "pttl lock -> 5000",
			fmt.Sprint("pexpiretime lock -> ", l.now.Wall+5000), "type stream -> stream", "get "+odd+"string -> v", "pttl "+odd+" -> 9000")
		l.calls(1, "dbsize -> 0")
		want(t, "a stream whose name reads as qualified", l.all(kv.Qualify(0, odd)), "2-0[b 2]")
		l.pass(9 * time.Second)
		l.do(&proto.Tick{})
		again()
		l.calls(0, "dbsize -> 5")
		l.checkpoint()
		want(t, "rows of level 2", l.storedRows(store.RowString), 0)
	})
}

func TestKeyCommands(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level3)
		l.pushMany(0, "list", 50)
		l.add("s", sid(1, 0), "a", "1")
		l.calls(0, "set k v -> OK", "hset h f v -> 1", "sadd set m -> 1", "zadd z 1 m -> 1", "exists k h nope k -> 3", "touch s -> 1", "type z -> zset",
			"type nope -> none", "ttl k -> -1", "ttl nope -> -2", "expire k 10 xx -> 0", "expire k 10 gt -> 0", "expire k 10 nx -> 1", "expire k 20 lt -> 0",
			"pexpire k 20500 gt -> 1", "ttl k -> 21", "expire k 9223372036854775807 -> ERR invalid expire time in 'expire' command",
			"expire k 1 nx xx -> ERR NX and XX, GT or LT options at the same time are not compatible", "rename k k -> OK", "renamenx k k -> 0",
			"rename nope k -> ERR no such key", "rename k k2 -> OK", "pttl k2 -> 20500", "persist k2 -> 1", "persist k2 -> 0",
			"copy list list -> ERR source and destination objects are the same", "copy list h -> 0", "copy list twin -> 1", "ltrim list 0 9 -> OK",
			"copy twin twin db 16 -> ERR DB index is out of range", "move twin 3 -> 1", "move twin 3 -> 0", "keys *e* -> [set]", "scan 0 count 99 type hash -> [0 [h]]",
			"object encoding s -> stream", "object refcount z -> 1", "memory usage nope -> nil", "pexpireat z 1 -> 1", "unlink set z -> 1", "dbsize -> 4")
		again()
		l.calls(3, "llen twin -> 50", "randomkey -> twin", "strlen k2 -> 0")
		l.calls(4, "randomkey -> nil", "scan 0 -> [0 []]")

		// Streams and the other types replace each other.
		want(t, "XADD to a list", l.do(&proto.StreamAdd{Key: "list", Fields: fieldsOf("a", "b")}).Code, errs.WrongType)
		want(t, "a publish to a hash", l.do(&proto.Publish{Topic: "h", Messages: messages(0, "x")}).Code, errs.WrongType)
		l.calls(0, "lpush s x -> WRONGTYPE Operation against a key holding the wrong kind of value", "pexpire s 7000 -> 1", "copy s list replace -> 1",
			"copy s list replace -> 1", "rename s h -> OK", "copy h s db 2 -> 1", "move h 2 -> 1", "pttl list -> 7000")
		again()
		want(t, "the copies", l.all("list")+l.all("h")+l.all(kv.Qualify(2, "s"))+l.all(kv.Qualify(2, "h")), "1-0[a 1]1-0[a 1]1-0[a 1]")
		l.calls(2, "persist s -> 1", "set h v -> OK")
		l.pass(7 * time.Second)
		l.calls(0, "exists list -> 0", "rename k2 list -> OK", "dbsize -> 1")
		again()
		want(t, "topics", fmt.Sprint(order.SortedKeys(l.e.shard.Topics.ByName)), fmt.Sprint([]string{kv.Qualify(2, "s")}))

		// The kinds of level 2 work on all types.
		twin := kv.Qualify(3, "twin")
		want(t, "EXPIRE", l.do(&proto.KeyExpire{Key: twin, By: proto.Deadline{Set: true, Ms: 500}}).Count, 1)
		want(t, "EXPIRE NX", l.do(&proto.KeyExpire{Key: twin, By: proto.Deadline{Set: true, Ms: 900}, When: proto.IfAbsent}).Count, 0)
		want(t, "COPY", l.do(&proto.KeyCopy{From: twin, To: "a"}).Count, 1)
		want(t, "RENAMENX", l.do(&proto.KeyRename{From: "a", To: "list", KeepTarget: true}).Count, 0)
		want(t, "RENAME", l.do(&proto.KeyRename{From: "a", To: "b"}).Count, 1)
		want(t, "GETDEL", l.do(&proto.StringGetDel{Key: "b"}).Code, errs.WrongType)
		want(t, "SET NX", l.do(&proto.StringSet{Key: "b", When: proto.IfAbsent}).Count, 0)
		info := l.ask(proto.Query{Kind: proto.QueryScan, DB: 3, Stream: &proto.StreamQuery{Type: "list"}}).Keys[0]
		want(t, "SCAN", fmt.Sprint(info.Name, " ", info.Type, info.TTL), "twin list 500")
		want(t, "SET KEEPTTL", l.do(&proto.StringSet{Key: "b", KeepTTL: true}).Count, 1)
		l.calls(0, "pttl b -> 500")
		want(t, "GETDEL of an empty string", l.do(&proto.StringGetDel{Key: "b"}).Stream.Value != nil, true)
		want(t, "DEL", l.do(&proto.KeyDelete{Keys: []string{twin, twin, "b", "list"}}).Count, 2)
		again()
		want(t, "sizes", l.e.Keyspace(), proto.Keyspace{Keys: 2, Expired: l.e.shard.Keyspace.Expired, DBs: [kv.Databases]proto.DatabaseSize{2: {Keys: 2}}})
	})
}

func TestDatabases(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level3)
		longest := strings.Repeat("k", limits.KeyBytesMax)
		for db := range 3 {
			l.add(kv.Qualify(db, "events"), sid(1, 0), "db", fmt.Sprint(db))
			l.add(kv.Qualify(db, longest), sid(1, 0), "a", "b")
			l.calls(uint8(db), fmt.Sprint("set k ", db, " ex 100 -> OK"))
		}
		again()
		listed, _ := l.e.Query(proto.Query{Kind: proto.QueryTopics, Max: 10})
		stats, _, _ := l.e.Stats(0)
		want(t, "topics that HTTP lists", fmt.Sprint(len(listed.Topics), len(stats), l.e.Totals().Topics), "2 2 6")
		watch := l.watch(kv.Qualify(1, "k"))
		l.calls(1, "flushdb -> OK")
		want(t, "Flushed", l.fx.Flushed, 2)
		again()
		want(t, "WATCH", l.do(watch).Code, errs.KeyChanged)
		l.calls(1, "dbsize -> 0", "get k -> nil", "incr k -> 1", "ttl k -> -1")
		l.calls(2, "dbsize -> 3", "get k -> 2")
		want(t, "streams", l.all("events")+l.all(kv.Qualify(1, "events"))+l.all(kv.Qualify(2, "events")), "1-0[db 0]1-0[db 2]")
		l.do(&proto.Flush{})
		want(t, "after FLUSHALL", l.e.Keyspace().Keys+len(l.e.shard.Topics.ByName), 0)
	})
}

func TestScanSeesEveryKey(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level3)
	var all, seen []string
	for i := range 200 {
		all = append(all, fmt.Sprint("stays", i))
		l.call(0, "incr "+all[i])
		if i == 100 {
			l.checkpoint()
		}
	}
	for next, step := uint64(0), 0; step == 0 || next != 0; step++ {
		a := l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Cursor: next, Count: 7, Match: "stays*"}})
		for _, k := range a.Keys {
			seen = append(seen, k.Name)
		}
		next = a.Next
		l.apply(callOf(fmt.Sprint("incr passes", step)), callOf(fmt.Sprint("del passes", step-2)))
	}
	slices.Sort(all)
	slices.Sort(seen)
	want(t, "keys", fmt.Sprint(seen), fmt.Sprint(all))
}

// TestKeySweep: expired keys vanish at once for commands, and from the store a bounded number at a time.
func TestKeySweep(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level3)
		const keys = 2*limits.ExpirePerEntryMax + 100
		var set []proto.Command
		for i := range keys {
			set = append(set, callOf(fmt.Sprint("psetex k", i, " 1000 v")))
		}
		l.apply(append(set, callOf("setex late 86400 v"))...)
		if at, ok := l.e.NextTick(); !ok || at != l.now.Cluster+1000 {
			t.Errorf("the next tick is at %d, %t", at-l.now.Cluster, ok)
		}
		l.pass(time.Second)
		l.calls(0, "keys * -> [late]", "exists k0 k999 -> 0")
		l.do(&proto.Tick{})
		want(t, "keys after one entry", l.e.Keyspace().Keys, keys+1-limits.ExpirePerEntryMax)
		want(t, "notifications", len(l.fx.Keys), limits.ExpirePerEntryMax)
		again()
		l.calls(0, "incr k999 -> 1", "ttl k999 -> -1")
		ticks := 0
		for at, ok := l.e.NextTick(); ok; at, ok = l.e.NextTick() {
			l.pass(time.Duration(max(at-l.now.Cluster, 0)) * time.Millisecond)
			l.do(&proto.Tick{})
			ticks++
			if ticks > 50 {
				t.Fatal("an idle day takes too many ticks")
			}
		}
		want(t, "when the last key went", l.now.Cluster-testStart.Cluster, 86400_000)
		l.calls(0, "dbsize -> 1")
	})
}

func TestWatchAllTypes(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level3)
	for _, c := range []struct {
		before, between string
		wait            time.Duration
		changed         bool
	}{
		{"rpush k a", "rpush k b", 0, true},
		{"rpush k a", "lrem k 0 b;rpush other a;persist k", 0, false},
		{"hset k f v", "del k;hset k f v", 0, true},
		{"del k", "sadd k m;srem k m", 0, true},
		{"del k", "sadd other m;lpop k", 0, false},
		{"zadd k 1 m", "pexpire k 5000", 0, true},
		{"psetex k 10 v", "get k", time.Second, true},
		{"del k", "psetex k 10 v", time.Second, true},
		{"set k v", "set other w;rename other k", 0, true},
	} {
		l.do(&proto.Flush{})
		l.call(0, c.before)
		x := l.watch("k")
		for line := range strings.SplitSeq(c.between, ";") {
			l.call(0, line)
		}
		l.pass(c.wait)
		want(t, c.before+", WATCH, "+c.between, l.do(x).Code == errs.KeyChanged, c.changed)
	}
}

// TestDroppedRowsAreDeleted: a deletion writes a few rows whatever the key's size, and the next checkpoint frees the rest.
func TestDroppedRowsAreDeleted(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level3)
	for _, line := range []string{"del list", "set list v", "pexpire list 0", "flushall"} {
		for _, elements := range []int{30, 2000} {
			l.do(&proto.Flush{})
			l.pushMany(0, "list", elements)
			l.checkpoint()
			l.pushMany(0, "list", 30)
			before := l.e.shard.Keyspace.Rows.Bytes()
			l.call(0, line)
			if grown := l.e.shard.Keyspace.Rows.Bytes() - before; grown > 1000 {
				t.Errorf("%s of %d elements buffered %d bytes", line, elements, grown)
			}
			l.checkpoint()
			if l.storedRows(store.RowKeyspace) > 4 {
				t.Errorf("%s of %d elements left %d rows", line, elements, l.storedRows(store.RowKeyspace))
			}
		}
	}
}

// TestRemovedRowsFreeTheDisk: the space of a drained or deleted list returns although nothing more is written.
func TestRemovedRowsFreeTheDisk(t *testing.T) {
	for _, remove := range []string{"lpop list 3900", "del list"} {
		l := openTest(t, Options{packBytes: 1 << 20})
		l.initLevel(feature.Level3)
		l.pushMany(0, "list", 4000)
		l.pushMany(0, "stays", 100)
		l.checkpoint()
		if err := l.e.shard.Store.DB.Compact(t.Context(), []byte{store.RowKeyspace}, []byte{store.RowKeyspace + 1}, false); err != nil {
			t.Fatal(err)
		}
		full := l.e.DiskUsage(0).Live
		l.pass(time.Minute)
		want(t, "NeedsReclaim without garbage", l.e.NeedsReclaim(l.now.Cluster), false)
		l.call(0, remove)
		l.checkpoint()
		for deadline := time.Now().Add(time.Minute); l.e.DiskUsage(0).Live > full/4; time.Sleep(time.Millisecond) { // Pebble estimates in the background
			l.pass(time.Minute)
			if l.e.NeedsReclaim(l.now.Cluster) {
				l.do(&proto.Tick{})
				l.checkpoint()
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: %d of %d bytes are left", remove, l.e.DiskUsage(0).Live, full)
			}
		}
		l.pass(time.Minute)
		want(t, "NeedsReclaim afterwards", l.e.NeedsReclaim(l.now.Cluster), false)
		l.calls(0, "llen stays -> 100")
		l.close()
	}
}

// TestNewKeysReadNoBlocks: a growing backlog looks up one missing key per job, and the Bloom filters answer at every level.
func TestNewKeysReadNoBlocks(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level3)
	create := func(prefix string) {
		var cmds []proto.Command
		for i := range 200 {
			cmds = append(cmds, callOf(fmt.Sprint("incr ", prefix, i)))
		}
		l.apply(cmds...)
	}
	create("old")
	l.checkpoint()
	if err := l.e.shard.Store.DB.Compact(t.Context(), []byte{store.RowKeyspace}, []byte{store.RowKeyspace + 1}, false); err != nil {
		t.Fatal(err)
	}
	l.close()
	l.open() // with an empty cache
	before := l.e.Metrics().Filter.Hits
	create("new")
	if skipped := l.e.Metrics().Filter.Hits - before; skipped < 180 {
		t.Errorf("the filters answered %d of 200 look-ups", skipped)
	}
	l.calls(0, "get old1 -> 1", "get old -> nil", "get old199 -> 1")
}

func TestKeysAndMessagesShareTheCache(t *testing.T) {
	const recent, shared = 4 << 20, 6<<20 + 128<<10
	l := openTest(t, Options{CacheBytes: 1 << 20, RecentBytes: recent})
	defer l.close()
	l.initLevel(feature.Level3)
	var id uint64
	publish := func() (messages, rows int64) {
		for range 50 {
			id++
			l.add("stream", sid(id, 0), "f", strings.Repeat("x", 100<<10))
		}
		l.checkpoint()
		rows, _ = l.e.shard.Keyspace.Rows.CacheBytes()
		return l.e.shard.Topics.RecentBytes, rows
	}
	publish()
	for range 8 {
		l.pushMany(0, "list", 2000)
		l.checkpoint()
	}
	if messages, rows := publish(); messages < recent/5 || rows < shared/2 || messages+rows > shared {
		t.Errorf("messages have %d bytes and rows %d, of %d", messages, rows, shared)
	}
	l.calls(0, "del list -> 1")
	l.checkpoint()
	if messages, rows := publish(); messages < recent*9/10 {
		t.Errorf("without keys, messages have %d bytes and rows %d", messages, rows)
	}
}

func TestWriteBufferIsBounded(t *testing.T) {
	const bound = 200 << 10
	l := openTest(t, Options{bufferBytes: bound, CheckpointDirtyBytes: bound / 2})
	defer l.close()
	l.initLevel(feature.Level3)
	asked := false
	for range 30 {
		l.pushMany(0, "list", 100)
		asked = asked || l.e.NeedsCheckpoint()
		if l.e.shard.Keyspace.Rows.Bytes() > 2*bound {
			t.Fatalf("%d bytes are buffered", l.e.shard.Keyspace.Rows.Bytes())
		}
	}
	want(t, "NeedsCheckpoint", asked, true)
	l.calls(0, "llen list -> 3000")
}

// TestEntryWritesAreBounded: small commands that write much cannot fill the memory between two checkpoints. Every replica refuses the
// same ones, whatever it has buffered.
func TestEntryWritesAreBounded(t *testing.T) {
	for _, checkpoint := range []bool{false, true} {
		l := openTest(t, Options{entryRowBytes: 25_000})
		l.initLevel(feature.Level3)
		l.pushMany(0, "list", 30)
		grow := func(key string) proto.Command { return callOf("setrange " + key + " 10000 x") }
		l.apply(grow("a"), grow("b"))
		if checkpoint {
			l.checkpoint()
		}
		codes := func(cmds ...proto.Command) (out string) {
			for _, r := range l.apply(cmds...) {
				out += " " + r.Code.String()
				if r.Stream != nil {
					for _, x := range r.Stream.Exec {
						out += "/" + x.Result.Code.String()
					}
				}
			}
			return strings.NewReplacer(errs.OK.String(), "ok", errs.Overloaded.String(), "no").Replace(out[1:])
		}
		both := &proto.Exec{Ops: []proto.ExecOp{{Command: grow("c")}, {Command: grow("d")}}}
		want(t, "one row many times", codes(grow("a"), grow("a"), grow("a"), grow("a"), grow("a")), "ok ok ok ok ok")
		want(t, "many rows", codes(grow("a"), grow("b"), grow("c"), grow("d"), callOf("move list 1"), both, callOf("lpop list")), "ok ok ok no no no ok")
		want(t, "a transaction that begins below the bound", codes(grow("a"), grow("b"), both, grow("e")), "ok ok ok/ok/ok no")
		l.close()
	}
}

// TestExecRepeatsItsReads: a transaction that is proposed again, even after a restart, repeats the answers of its reads.
func TestExecRepeatsItsReads(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.initLevel(feature.Level3)
		session := l.do(&proto.OpenSession{Node: "n1", Nonce: 1}).Session
		l.calls(0, "rpush q a b -> 2")
		x := &proto.Exec{Ops: []proto.ExecOp{{Query: readOf("lrange q 0 -1")}, {Command: callOf("lpop q")}, {Query: &proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{"q"}}}}}}
		for range 2 {
			var eb proto.EntryBuilder
			eb.Reset(feature.Level3, l.now, 0)
			eb.Add(session, 0, 0, x.AppendTo(nil))
			got := l.append(logEntry{data: eb.Bytes()})[0].Stream.Exec
			want(t, "LRANGE", showReply(replyOf(t, got[0].Answer.Stream.Value)), "[a b]")
			want(t, "LPOP", showReply(replyOf(t, got[1].Result.Stream.Value)), "a")
			want(t, "TYPE", got[2].Answer.Stream.Keys[0].Type, proto.KeyList)
			again()
		}
		l.calls(0, "llen q -> 1")
	})
}

// TestUnreadableKeyStopsTheEngine: a damaged row is never taken for a missing key.
func TestUnreadableKeyStopsTheEngine(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.initLevel(feature.Level3)
	l.calls(0, "set victim v -> OK")
	var header []byte
	l.e.shard.Keyspace.Rows.Each(func(key, _ []byte) error {
		if strings.HasSuffix(string(key), "victim") {
			header = slices.Clone(key)
		}
		return nil
	})
	l.e.shard.Keyspace.Rows.Set(header, []byte{0xff})
	_, err := l.e.Apply(l.next(), 1, entryOf(l.now, []proto.Command{&proto.StreamAdd{Key: "victim", Fields: fieldsOf("a", "b")}}), nil, nil)
	if err == nil || !errors.Is(err, l.e.Err()) {
		t.Errorf("Apply gave %v, and the engine has %v", err, l.e.Err())
	}
}
