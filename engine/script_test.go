package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
)

func openForScripts(t *testing.T) *testLog {
	l := openTest(t, Options{})
	t.Cleanup(func() { l.close() })
	l.apply(&proto.Level{Level: feature.Level3})
	return l
}

// scriptOp is a line of a data command, a stream Command, or a *Query.
type scriptOp any

func showAnswer(a proto.Answer, err error) string {
	if code := errs.CodeOf(err); code != errs.OK && code != errs.TopicNotFound {
		return code.String()
	}
	if a.Stream == nil {
		a.Stream = &proto.StreamAnswer{}
	}
	return fmt.Sprint(a.Stream.Count, showReads(a.Stream.Reads))
}

func showStreamResult(r proto.Result, err error) string {
	if err != nil {
		r.Code = errs.CodeOf(err)
	}
	return fmt.Sprint(r.Code, r.Count, r.Published.Stream)
}

func speculate(s *Speculation, op scriptOp) string {
	switch op := op.(type) {
	case proto.Command:
		return showStreamResult(s.Apply(op))
	case *proto.Query:
		return showAnswer(s.Query(op))
	}
	args := callOf(op.(string)).Args
	reply, err := s.Call(0, kv.Lookup(args[0]), args)
	if err != nil {
		return err.Error()
	}
	return string(reply.AppendTo(nil))
}

// direct runs an operation without a speculation.
func (l *testLog) direct(op scriptOp) string {
	switch op := op.(type) {
	case proto.Command:
		return showStreamResult(l.do(op), nil)
	case *proto.Query:
		op.Now = l.now.Cluster
		return showAnswer(l.e.Query(*op))
	}
	if call := callOf(op.(string)); kv.Lookup(call.Args[0]).Writes() {
		return string(l.do(call).Stream.Value)
	}
	return string(l.ask(*readOf(op.(string))).Value)
}

// effectsOf runs operations as one request of a speculation.
func effectsOf(t *testing.T, s *Speculation, ops ...scriptOp) proto.Command {
	t.Helper()
	for _, op := range ops {
		speculate(s, op)
	}
	encoded, _ := s.Commit([]byte("reply"))
	cmd, err := proto.DecodeCommand(encoded)
	if err != nil {
		t.Fatal(err)
	}
	return cmd
}

func randomScriptOp(r *rand.Rand, wall int64) scriptOp {
	keys := []string{"a", "b", "c", "d"}
	key, other, n := keys[r.IntN(4)], keys[r.IntN(4)], r.IntN(6)
	id := func() proto.StreamID { return sid(uint64(wall)-uint64(r.IntN(4)), uint64(r.IntN(12))) }
	trim := proto.Trim{By: proto.TrimMinID, MinID: id(), Approx: r.IntN(3) == 0}
	if r.IntN(3) > 0 {
		trim.By, trim.MaxLen = proto.TrimMaxLen, uint64(r.IntN(30))
	}
	stream := keys[r.IntN(2)]
	switch p := r.IntN(100); {
	case p < 35:
		add := &proto.StreamAdd{Key: stream, By: proto.AddID(r.IntN(3) * r.IntN(2)), ID: id(), NoCreate: n == 0, Fields: fieldsOf("n", fmt.Sprint(r.IntN(999)))}
		if r.IntN(8) == 0 {
			add.Trim = trim
		}
		return add
	case p < 42:
		return &proto.StreamDelete{Key: stream, IDs: []proto.StreamID{id(), id(), id()}}
	case p < 45:
		return &proto.StreamTrim{Key: stream, Trim: trim}
	case p < 55:
		q := &proto.StreamQuery{Start: id(), End: proto.StreamIDMax, Count: uint64(n), Reverse: r.IntN(2) == 0}
		if r.IntN(2) == 0 {
			q.Start, q.End = proto.StreamIDMin, id()
		}
		return &proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: q}
	case p < 60:
		return &proto.Query{Kind: proto.QueryStreamLen, Topic: key}
	case p < 65:
		return &proto.Query{Kind: proto.QueryStreamRead, Stream: &proto.StreamQuery{Count: uint64(n), Streams: []proto.StreamPosition{{Key: stream, ID: id()}, {Key: other, Tail: n < 3, New: n == 5}}}}
	case p < 69:
		lines := []string{"del K", "rename K O", "pexpire K N", "set K N px 3", "persist K"}
		return strings.NewReplacer("K", key, "O", other, "N", fmt.Sprint(n)).Replace(lines[r.IntN(len(lines))])
	}
	lines := []string{"incr K", "rpush K N " + strings.Repeat("v", 900), "lpop K", "lrange K 0 -1", "rpoplpush K O", "zadd K N mN", "zpopmin K", "hset K N v", "hgetall K",
		"sadd K N", "type K", "pttl K", "exists K O", "dbsize", "keys *", "del K"}
	return strings.NewReplacer("K", keys[2+r.IntN(2)], "O", keys[2+r.IntN(2)], "N", fmt.Sprint(n)).Replace(lines[r.IntN(len(lines))])
}

// A speculation replies as the engine does, and its effects leave the same state as its commands would.
func TestSpeculationEqualsApply(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 20))
	scripted, plain := openForScripts(t), openForScripts(t)
	rounds := 400
	if testing.Short() {
		rounds = 40
	}
	for round := range rounds {
		step := time.Duration(r.IntN(3)/2) * time.Millisecond
		for _, l := range []*testLog{scripted, plain} {
			l.pass(step)
			switch round % 40 {
			case 10:
				l.apply(&proto.Publish{Topic: "a", Messages: make([]proto.NewMessage, 220)})
			case 20:
				l.apply(&proto.TopicSet{Topic: "b", Settings: &proto.TopicSettings{DepthMax: 12}})
			default:
				l.apply(&proto.Tick{})
			}
		}
		s := scripted.e.Speculate(scripted.now)
		var batch []proto.Command
		for range 1 + r.IntN(3) {
			for range r.IntN(12) {
				op := randomScriptOp(r, plain.now.Wall)
				if got, want := speculate(s, op), plain.direct(op); got != want {
					t.Fatalf("round %d: %+v\n got %q\nwant %q", round, op, got, want)
				}
			}
			batch = append(batch, effectsOf(t, s))
		}
		s.Close()
		for _, res := range scripted.apply(batch...) {
			if res.Code != errs.OK || string(res.Stream.Value) != "reply" {
				t.Fatalf("round %d: effects gave %+v", round, res)
			}
		}
		if round%100 == 99 {
			before := scripted.fullHash()
			scripted.close()
			scripted.open()
			want(t, "the state after a replay", scripted.fullHash(), before)
			scripted.checkpoint()
		}
		for _, key := range []string{"a", "b", "c", "d"} {
			for _, op := range []scriptOp{"type " + key, "pttl " + key, "get " + key, "lrange " + key + " 0 -1", &proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{End: proto.StreamIDMax}}} {
				if got, want := scripted.direct(op), plain.direct(op); got != want {
					t.Fatalf("after round %d: %+v\n got %q\nwant %q", round, op, got, want)
				}
			}
		}
	}
}

func TestEffectsNeedTheirReadsUnchanged(t *testing.T) {
	xadd := &proto.StreamAdd{Key: "stream", Fields: fieldsOf("f", "v")}
	for _, x := range []struct {
		read, between scriptOp
		conflict      bool
	}{
		{"get string", "set string 2", true},
		{"get string", "del string", true},
		{"get string", "flushall", true},
		{"get string", "set other 2", false},
		{"get missing", "rpush missing v", true},
		{"get missing", "rename string missing", true},
		{"get missing", "del string", false},
		{"keys *", "set other 2", true},
		{"keys *", &proto.Tick{}, false},
		{"exists stream", "pexpire stream 5000", true},
		{xadd, xadd, true},
		{xadd, &proto.Publish{Topic: "other", Messages: make([]proto.NewMessage, 1)}, false},
	} {
		l := openForScripts(t)
		l.apply(callOf("set string 1"), xadd)
		s := l.e.Speculate(l.now)
		first, second := effectsOf(t, s, x.read, "set out 1"), effectsOf(t, s, "set next 1")
		l.direct(x.between)
		speculate(s, "get any")
		name := fmt.Sprintf("%v, then %v", x.read, x.between)
		want(t, name+": the speculation has a conflict", s.Conflict(), x.conflict)
		s.Close()
		for _, res := range l.apply(first, second) {
			want(t, name+": the effects are parked", res.Parked, x.conflict)
		}
		want(t, name+": keys written", replyOf(t, []byte(l.direct("exists out next"))).Int, map[bool]int64{false: 2}[x.conflict])
	}
}

func TestEffectsAndTime(t *testing.T) {
	l := openForScripts(t)
	l.direct("set lock 1 px 10")
	s := l.e.Speculate(l.now)
	revive := effectsOf(t, s, "persist lock")
	l.pass(10 * time.Millisecond)
	want(t, "a key that expired before the effects is a conflict", l.apply(revive)[0].Parked, true)

	// At the entry's time, the first command would delete the key and the second would create one that never expires.
	s = l.e.Speculate(l.now)
	count := effectsOf(t, s, fmt.Sprint("set n 1 pxat ", l.now.Wall+5), "incr n")
	l.pass(10 * time.Millisecond)
	want(t, "code", l.apply(count)[0].Code, errs.OK)
	want(t, "the key exists", replyOf(t, []byte(l.direct("exists n"))).Int, 0)
}

func TestEffectsApplyOnceAndRepeatTheirReply(t *testing.T) {
	l := openForScripts(t)
	session := l.apply(&proto.OpenSession{Node: "a", Nonce: 1})[0].Session
	propose := func(cmds ...proto.Command) []proto.Result {
		var eb proto.EntryBuilder
		eb.Reset(feature.Level3, l.now, 0)
		for i, c := range cmds {
			eb.Add(session, uint64(i+1), 1, c.AppendTo(nil))
		}
		return l.append(logEntry{data: eb.Bytes()})
	}
	outdated := effectsOf(t, l.e.Speculate(l.now), "incr n")
	l.direct("set n 10")
	want(t, "outdated effects are parked", propose(outdated)[0].Parked, true)
	want(t, "their number is free", propose(effectsOf(t, l.e.Speculate(l.now), "incr n"))[0].Repeat, false)
	l.checkpoint()
	l.close()
	l.open()
	s := l.e.Speculate(l.now)
	results := propose(effectsOf(t, s, "incr n"), effectsOf(t, s, "incr n"))
	want(t, "the repeat's reply", fmt.Sprint(results[0].Repeat, string(results[0].Stream.Value)), "truereply")
	want(t, "effects that depend on a repeat are parked", results[1].Parked, true)
	want(t, "n", string(replyOf(t, []byte(l.direct("get n"))).Bytes), "11")
}

func TestSpeculationRecordsOnlyChanges(t *testing.T) {
	l := openForScripts(t)
	l.apply(callOf("sadd set a b c d e f"), &proto.StreamAdd{Key: "stream", Fields: fieldsOf("f", "v")})
	s := l.e.Speculate(l.now)
	defer s.Close()
	for _, op := range []scriptOp{"rpoplpush none other", "sadd set a", "del none", "incr set", "zremrangebyscore none 0 1",
		&proto.StreamTrim{Key: "stream", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 5}}, &proto.StreamDelete{Key: "stream", IDs: []proto.StreamID{sid(1, 1)}}} {
		speculate(s, op)
		if s.Wrote() {
			t.Fatalf("%v counts as a write", op)
		}
	}
	speculate(s, "spop set")
	speculate(s, "spop set 3")
	left := speculate(s, "smembers set")
	s.Begin()
	speculate(s, "del set")
	s.Rollback()
	l.apply(effectsOf(t, s))
	want(t, "what SPOP left", l.direct("smembers set"), left)
}

// Objects that a speculation creates must not share rows with those that the engine creates meanwhile.
//
//tier:concurrent
func TestSpeculationBesideNewKeys(t *testing.T) {
	l := openForScripts(t)
	push := func(key string) string { return "rpush " + key + strings.Repeat(" "+strings.Repeat(key, 500), 20) }
	s := l.e.Speculate(l.now)
	defer s.Close()
	speculate(s, push("a"))
	l.direct(push("b"))
	want(t, "the engine's new list", speculate(s, "lrange b 0 -1"), l.direct("lrange b 0 -1"))
}
