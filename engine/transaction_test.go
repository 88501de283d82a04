package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/speculation"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// leaderLog is a testLog at feature level 4 that does the leader's part for the commands of one session.
type leaderLog struct {
	*testLog
	session proto.SessionID
	number  uint64
}

func openLeaderLog(t *testing.T) *leaderLog {
	l := &leaderLog{testLog: openTest(t, Options{})}
	t.Cleanup(func() { l.close() })
	l.initLevel(feature.Level4)
	l.session = l.do(&proto.OpenSession{Node: "n", Nonce: 1}).Session
	return l
}

// propose applies one entry: the leader's own commands, and behind them commands of the session, numbered from first.
func (l *leaderLog) propose(own [][]byte, first uint64, numbered ...[]byte) []proto.Result {
	var eb proto.EntryBuilder
	eb.Reset(feature.Level4, l.now, 0)
	for _, cmd := range own {
		eb.Add(0, 0, 0, cmd)
	}
	for i, cmd := range numbered {
		eb.Add(l.session, first+uint64(i), 1, cmd)
	}
	return l.append(logEntry{data: eb.Bytes()})
}

// submit applies commands of the session in one entry.
func (l *leaderLog) submit(cmds ...proto.Command) []proto.Result {
	var encoded [][]byte
	for _, c := range cmds {
		encoded = append(encoded, c.AppendTo(nil))
	}
	l.number += uint64(len(cmds))
	return l.propose(nil, l.number-uint64(len(cmds))+1, encoded...)
}

func (l *leaderLog) stage(txn *Transaction) {
	l.t.Helper()
	if err := txn.Stage(func(cmds [][]byte) ([]proto.Result, error) { return l.propose(cmds, 0), nil }); err != nil {
		l.t.Fatal(err)
	}
}

// add runs a request under the next number.
func (l *leaderLog) add(txn *Transaction, c proto.Command) {
	l.t.Helper()
	res, err := txn.Run(c.AppendTo(nil), nil)
	if err != nil {
		l.t.Fatal(err)
	}
	l.number++
	txn.Add(l.session, l.number, nil, &res)
}

// commit applies a transaction whose requests have the last numbers, and returns their results.
func (l *leaderLog) commit(txn *Transaction) []proto.Result {
	l.t.Helper()
	defer txn.Close()
	if txn.Large() {
		l.stage(txn)
	}
	commit, outcomes, err := txn.Commands()
	if err != nil {
		l.t.Fatal(err)
	}
	results := l.propose([][]byte{commit}, l.number-uint64(len(outcomes))+1, outcomes...)
	if results[0].Code != errs.OK {
		l.t.Fatal("the commit: ", results[0].Code)
	}
	return l.unwrap(results[1:])
}

func (l *leaderLog) unwrap(results []proto.Result) []proto.Result {
	for i := range results {
		if results[i].Wrapped() {
			var err error
			if results[i], err = l.e.Unwrap(&results[i]); err != nil {
				l.t.Fatal(err)
			}
		}
	}
	return results
}

func (l *leaderLog) transact(c proto.Command) proto.Result {
	l.t.Helper()
	txn := l.e.BeginTransaction(l.now)
	l.add(txn, c)
	return l.commit(txn)[0]
}

func (l *leaderLog) restart() {
	l.t.Helper()
	before := l.fullHash()
	l.close()
	l.open()
	if l.fullHash() != before {
		l.t.Fatal("a restart changed the state")
	}
}

// manyArguments returns a line with n times the format, in which # is the count so far.
func manyArguments(start string, n int, format string) string {
	var line strings.Builder
	line.WriteString(start)
	for i := range n {
		line.WriteString(" " + strings.ReplaceAll(format, "#", fmt.Sprint(i)))
	}
	return line.String()
}

// A transaction replies as the engine does and leaves the same keys, while other keys come and go between its start and its commit.
func TestTransactionEqualsApply(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 21))
	ours, plain := openLeaderLog(t), openLeaderLog(t)
	rounds := 300
	if testing.Short() {
		rounds = 40
	}
	for round := range rounds {
		step := time.Duration(r.IntN(3)/2) * time.Millisecond
		for _, l := range []*leaderLog{ours, plain} {
			l.pass(step)
			l.apply(&proto.Tick{})
		}
		txn := ours.e.BeginTransaction(ours.now)
		for range 1 + r.IntN(3) {
			txn.Begin()
			for i := range r.IntN(12) {
				op := randomScriptOp(r, plain.now.Wall)
				if i == 0 && round%30 == 7 {
					op = manyArguments("hset large", 200, fmt.Sprint(round, "f# ", strings.Repeat("v", 4000)))
				}
				if got, want := speculate(txn.Speculation, op), plain.direct(op); got != want {
					t.Fatalf("round %d: %.200v\n got %q\nwant %q", round, op, got, want)
				}
			}
			ours.number++
			txn.Add(ours.session, ours.number, nil, &proto.Result{Count: 7})
		}
		if r.IntN(4) == 0 {
			txn.Begin()
			for range 1 + r.IntN(8) {
				speculate(txn.Speculation, randomScriptOp(r, plain.now.Wall))
			}
			txn.Rollback()
		}
		if !speculation.HasListedKeys(txn.Speculation) {
			line := []string{"rpush other# " + strings.Repeat("v", 5000), "del other#", "pexpire other# 1000000"}[r.IntN(3)]
			line = strings.ReplaceAll(line, "#", fmt.Sprint(r.IntN(3)))
			want(t, line, ours.direct(line), plain.direct(line))
		}
		for _, res := range ours.commit(txn) {
			want(t, "the recorded result", res.Count, 7)
		}
		if round%100 == 99 {
			ours.restart()
			ours.checkpoint()
		}
		for _, key := range []string{"a", "b", "c", "d", "other0", "other1"} {
			for _, op := range []scriptOp{"type " + key, "pttl " + key, "get " + key, "lrange " + key + " 0 -1", "hlen large", "dbsize",
				&proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{End: proto.StreamIDMax}}} {
				if got, want := ours.direct(op), plain.direct(op); got != want {
					t.Fatalf("after round %d: %+v\n got %.200q\nwant %.200q", round, op, got, want)
				}
			}
		}
		want(t, "keys that expire", ours.e.Keyspace().Expiring, plain.e.Keyspace().Expiring)
	}
}

func TestCommitNeedsTheCheckedState(t *testing.T) {
	l := openLeaderLog(t)
	l.testLog.add("s", sid(1, 0), "f", "v")
	for name, between := range map[string]proto.Command{"another key": callOf("incr other"), "a new topic": &proto.Publish{Topic: "t", Messages: messages(0, "m")},
		"an entry of its stream": &proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v")}} {
		txn := l.e.BeginTransaction(l.now)
		l.add(txn, &proto.Exec{Ops: []proto.ExecOp{{Command: callOf("incr n")}, {Query: &proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}}}})
		commit, outcomes, err := txn.Commands()
		if err != nil {
			t.Fatal(err)
		}
		before := l.call(0, "get n")
		l.do(between)
		if results := l.propose([][]byte{commit}, l.number, outcomes...); results[0].Code != errs.KeyChanged || !results[1].Parked {
			t.Fatalf("%s: a commit for an earlier state gave %+v", name, results)
		}
		l.calls(0, "get n -> "+before)
		if between.Kind() == proto.CmdStreamAdd {
			if _, _, err := txn.Commands(); err == nil {
				t.Errorf("%s: no conflict", name)
			}
			txn.Close()
			continue
		}
		l.commit(txn)
		after := l.call(0, "get n")
		if results := l.propose([][]byte{commit}, l.number, outcomes...); after == before || results[0].Code != errs.KeyChanged || !results[1].Repeat {
			t.Fatalf("%s: n went from %s to %s, and a repeat gave %+v", name, before, after, results)
		}
		l.calls(0, "get n -> "+after)
	}
}

// A large transaction is invisible until its commit, which works on a replica that has restarted from any checkpoint in between.
func TestStagedTransactionSurvivesRestarts(t *testing.T) {
	leader, replica := openLeaderLog(t), openLeaderLog(t)
	follow := func() {
		for _, en := range leader.entries[len(replica.entries):] {
			replica.append(en)
			if en.index%2 == 0 {
				replica.checkpoint()
			}
			replica.close()
			replica.open()
		}
		want(t, "the replica's state", replica.fullHash(), leader.fullHash())
	}
	missing := leader.watch("k17")
	value := strings.Repeat("v", 200)
	txn := leader.e.BeginTransaction(leader.now)
	leader.add(txn, &proto.Exec{Ops: []proto.ExecOp{{Command: callOf(manyArguments("mset", 2*apply.CopiedRowsMax, "k# "+value))}, {Command: callOf("pexpire k1 5")},
		{Query: readOf(manyArguments("mget", 2000, "k#"))}}})
	leader.stage(txn)
	follow()
	replica.calls(0, "dbsize -> 0", "get k17 -> nil")

	commit, outcomes, err := txn.Commands()
	if err != nil {
		t.Fatal(err)
	}
	results := leader.unwrap(leader.propose([][]byte{commit}, leader.number, outcomes...))
	txn.Close()
	if reply := results[1].Stream.Exec[2].Answer.Stream.Value; bytes.Count(reply, []byte(value)) != 2000 || leader.fx.Flushed == 0 {
		t.Errorf("the reply has %d bytes, and the effects are %+v", len(reply), leader.fx)
	}
	want(t, "a transaction that watched one of its keys", leader.do(missing).Code, errs.KeyChanged)
	leader.pass(time.Second)
	leader.apply(&proto.Tick{})
	follow()
	for _, l := range []*leaderLog{leader, replica} {
		l.calls(0, fmt.Sprint("dbsize -> ", 2*apply.CopiedRowsMax-1), "get k17 -> "+value)
	}
}

func TestHaltKeepsASessionInOrder(t *testing.T) {
	l := openLeaderLog(t)
	l.transact(callOf(manyArguments("sadd big", 30_000, strings.Repeat("m", 200)+"#")))
	show := func(results []proto.Result) (s string) {
		for _, r := range results {
			halted, oversized := r.Halted()
			s += map[[2]bool]string{{}: "done ", {true}: "halted ", {true, true}: "oversized "}[[2]bool{halted, oversized}]
		}
		return s
	}
	add := &proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v")}
	want(t, "an entry", show(l.submit(callOf("incr n"), callOf("sunionstore copy big"), callOf("incr n"), add)), "done oversized halted halted ")
	halt := l.next() - 1
	l.checkpoint()
	l.restart()
	want(t, "the next entry", show(l.submit(add)), "halted ")
	l.calls(0, "incr other -> 1", "get n -> 1", "exists copy s -> 0")
	l.apply(&proto.Fence{Resume: halt - 1})
	want(t, "after a fence that was built before the halt", show(l.submit(add)), "halted ")
	l.apply(&proto.Fence{Resume: halt})
	want(t, "after the fence", show(l.submit(add, callOf("incr n"))), "done done ")

	big := &proto.Exec{Ops: []proto.ExecOp{{Command: callOf("incr n")}, {Query: readOf("smembers big")}}}
	want(t, "a transaction", show(l.submit(big)), "oversized ")
	l.calls(0, "get n -> 2")
	var eb proto.EntryBuilder
	eb.Reset(feature.Level4, l.now, 0)
	eb.Add(l.session, l.number+1, 1, add.AppendTo(nil))
	results, err := l.e.Apply(l.next(), 2, eb.Bytes(), nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	want(t, "in the next term", show(results), "done ")
}

// On keys that are far larger than one apply step, no entry of commands does much more work than limits.StepWorkMax, or changes more.
//
//tier:slow
func TestApplyStepIsBounded(t *testing.T) {
	l := openLeaderLog(t)
	const elements = 30_000
	member := "m#" + strings.Repeat("x", 600)
	for _, line := range []string{manyArguments("hset hash1", elements, member+" #"), manyArguments("rpush list1", elements, member),
		manyArguments("sadd set1", elements, member), manyArguments("zadd zset1", elements, "# "+member), manyArguments("zadd lex", elements, "0 "+member),
		"set str1 " + strings.Repeat("s", 20<<20)} {
		l.transact(callOf(line))
	}
	l.checkpoint()
	loaded := len(l.entries)

	g := kvtest.Generator{Rand: rand.New(rand.NewPCG(testenv.Seed(t), 22)), Large: true}
	byName := map[string][][]string{}
	for _, line := range []string{"del set1 hash1", "unlink list1", "rename set1 x", "renamenx zset1 x", "copy hash1 x", "move list1 1", "expire set1 0",
		"pexpire str1 0", "expireat list1 1", "pexpireat zset1 1", "persist set1", "flushdb", "flushall", "keys *", "scan 0 count 1000000", "dbsize",
		"randomkey", "exists set1", "touch set1", "type set1", "ttl set1", "pttl set1", "expiretime set1", "pexpiretime set1", "object encoding set1",
		"memory usage hash1", "zremrangebyrank zset1 10000 20000", "ltrim list1 10000 20000", "srandmember set1 -1000000", "setrange str1 3000000 x",
		"delex str1 ifne x", "delex set1", "increx str1 byfloat 1",
		manyArguments("del", 100_000, "k#"), manyArguments("zadd zset1", 4000, "#7 #"), manyArguments("sadd set1", 4000, "#")} {
		args := strings.Fields(line)
		byName[args[0]] = append(byName[args[0]], args)
	}
	for range 20_000 {
		args := g.Command()
		args[0] = strings.ToLower(args[0])
		if len(byName[args[0]]) < 6 {
			byName[args[0]] = append(byName[args[0]], args)
		}
	}
	halts := 0
	for _, cmd := range kv.Commands() {
		if len(byName[cmd.Name]) == 0 {
			t.Errorf("no example of %s", cmd.Name)
		}
		for i, args := range byName[cmd.Name] {
			op := proto.ExecOp{Command: &proto.Call{Args: fieldsOf(args...)}}
			if !cmd.Writes() {
				op = proto.ExecOp{Query: &proto.Query{Kind: proto.QueryCall, Stream: &proto.StreamQuery{Keys: args}}}
			}
			c := op.Command
			if c == nil || i%3 == 2 {
				c = &proto.Exec{Ops: []proto.ExecOp{op, op, op}}
			}
			results := l.submit(c, c, c, c)
			work, changed := l.e.shard.Keyspace.Budget.Spent, l.e.shard.Keyspace.Rows.EntryBytes()
			if work > 8*limits.StepWorkMax || changed > 8*limits.StepWorkMax {
				t.Errorf("%.60q: an entry did %d MiB of work and changed %d MiB", args, work>>20, changed>>20)
			}
			if halted, _ := results[3].Halted(); halted {
				halts++
				l.apply(&proto.Fence{Resume: l.next()})
			}
			if changed > 0 && cmd.Deletes() || cmd.Overwrites || strings.HasPrefix(cmd.Name, "flush") || strings.Contains(cmd.Name, "expire") {
				l.close()
				l.entries = l.entries[:loaded]
				l.open()
			}
		}
	}
	if halts < 30 {
		t.Errorf("only %d entries were halted: the keys are too small for this test", halts)
	}
}

// A large read sees one moment, while entries and checkpoints go on.
//
//tier:concurrent
func TestLargeReadBesideWrites(t *testing.T) {
	l := openLeaderLog(t)
	const members = 20_000
	name := func(i int) string { return fmt.Sprint(strings.Repeat("m", 300), i) }
	l.transact(callOf(manyArguments("sadd big", members, strings.Repeat("m", 300)+"#")))
	if _, err := l.e.Query(proto.Query{Kind: proto.QueryCall, Max: 1, Stream: readOf("smembers big").Stream}); errs.CodeOf(err) != errs.ReplyTooLarge {
		t.Fatalf("a large read with Max: %v", err)
	}
	sizes := make(chan int)
	go func() {
		defer close(sizes)
		for range 4 {
			a, err := l.e.Query(*readOf("smembers big"))
			if err != nil {
				t.Error(err)
				return
			}
			sizes <- bytes.Count(a.Stream.Value, []byte(strings.Repeat("m", 300)))
		}
	}()
	for i := 0; ; i++ {
		select {
		case n, more := <-sizes:
			if !more {
				return
			}
			want(t, "the members of one read", n, members)
		default:
			l.apply(callOf("srem big "+name(i)), callOf("sadd big "+name(members+i)))
			if i%500 == 499 {
				l.checkpoint()
			}
		}
	}
}

// A read must not report a key as expired that an open transaction may still keep alive.
func TestReadOfALapsedKeyWaitsForTheTransaction(t *testing.T) {
	l := openLeaderLog(t)
	l.calls(0, "set lock v px 10 -> OK")
	txn := l.e.BeginTransaction(l.now)
	l.add(txn, callOf("pexpire lock 60000"))
	l.pass(time.Second)
	l.apply(&proto.Fence{})
	q := readOf("get lock")
	if _, lapsed, err := readSmall(l.e.shard, q); err != nil || lapsed <= txn.Now().Cluster {
		t.Fatalf("the key has not lapsed: %d, %v", lapsed, err)
	}
	got := make(chan proto.Answer)
	go func() { a, _ := l.e.Query(*q); got <- a }()
	l.calls(0, "exists other -> 0")
	l.commit(txn)
	reply, _ := kv.Decode((<-got).Stream.Value)
	want(t, "the read", showReply(reply), "v")
}
