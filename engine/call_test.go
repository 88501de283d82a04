package engine

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func callOf(line string) *proto.Call { return &proto.Call{Args: fieldsOf(strings.Fields(line)...)} }

func readOf(line string) *proto.Query {
	return &proto.Query{Kind: proto.QueryCall, Stream: &proto.StreamQuery{Keys: strings.Fields(line)}}
}

func replyOf(t *testing.T, b []byte) kv.Value {
	t.Helper()
	v, err := kv.Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// TestCallBelowItsLevel: at level 2 a call changes nothing, and a transaction with one is malformed, as it is to the released binary.
func TestCallBelowItsLevel(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level2})
	tx := &proto.Exec{Ops: []proto.ExecOp{{Command: &proto.StringSet{Key: "k", Value: []byte("1")}}, {Command: callOf("incr k")}}}
	want(t, "a call", l.apply(callOf("incr k"))[0].Code, errs.Unsupported)
	want(t, "a transaction", l.apply(tx)[0].Code, errs.BadRequest)
	want(t, "keys", l.e.Keyspace().Keys, 0)
	_, err := l.e.Query(*readOf("strlen k"))
	want(t, "a read", errs.CodeOf(err), errs.Unsupported)
	l.do(&proto.Level{Level: feature.Level3})
	want(t, "the reply at level 3", replyOf(t, l.do(tx).Stream.Exec[1].Result.Stream.Value).Int, 2)
	for line, code := range map[string]errs.Code{"nosuch k": errs.Unsupported, "incr": errs.BadRequest, "strlen k": errs.BadRequest, "": errs.BadRequest} {
		want(t, line, l.apply(callOf(line))[0].Code, code)
	}
	_, err = l.e.Query(*readOf("incr k"))
	want(t, "a write as a query", errs.CodeOf(err), errs.BadRequest)
}

// TestCallIsAppliedOnce: an INCR that its client session proposes again, even after a restart, repeats its reply and not its effect.
func TestCallIsAppliedOnce(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level3})
	session := l.do(&proto.OpenSession{Node: "n1", Nonce: 1}).Session
	l.do(callOf("psetex k 5000 41"))
	for range 2 {
		var eb proto.EntryBuilder
		eb.Reset(feature.Level3, l.now, 0)
		eb.Add(session, 0, 0, callOf("incr k").AppendTo(nil))
		want(t, "INCR", replyOf(t, l.append(logEntry{data: eb.Bytes()})[0].Stream.Value).Int, 42)
		hash := l.fullHash()
		l.checkpoint()
		l.close()
		l.open()
		want(t, "the hash after a restart", l.fullHash(), hash)
	}
	want(t, "the value", string(replyOf(t, l.ask(*readOf("mget k")).Value).Items[0].Bytes), "42")
	l.pass(5 * time.Second)
	want(t, "INCR after the TTL, which it kept", replyOf(t, l.do(callOf("incr k")).Stream.Value).Int, 1)
}

// TestCallReplyLimits: a transaction never deletes or replaces a value that its reply has no room for.
func TestCallReplyLimits(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level3})
	replace := &proto.Exec{}
	for _, key := range []string{"a", "b", "c", "d"} {
		l.do(&proto.StringSet{Key: key, Value: make([]byte, limits.StringBytesMax)})
		replace.Ops = append(replace.Ops, proto.ExecOp{Command: callOf("getset " + key + " x")})
	}
	drain := &proto.Exec{Ops: []proto.ExecOp{{Query: readOf("mget a b c d")}, {Command: &proto.KeyDelete{Keys: []string{"a"}}}}}
	want(t, "MGET, then DEL", l.apply(drain)[0].Code, errs.ReplyTooLarge)
	want(t, "keys", l.e.Keyspace().Keys, 4)
	want(t, "the fourth GETSET", l.do(replace).Stream.Exec[3].Result.Code, errs.ReplyTooLarge)
	want(t, "its key's length", replyOf(t, l.ask(*readOf("strlen d")).Value).Int, limits.StringBytesMax)
}

func TestCallStores(t *testing.T) {
	for _, c := range []proto.Command{callOf("incr k"), &proto.Exec{Ops: []proto.ExecOp{{Command: callOf("setnx k v")}}}} {
		if info, err := proto.Inspect(c.AppendTo(nil)); err != nil || !info.Stores {
			t.Errorf("%T would not wait for all in-sync zones: %+v, %v", c, info, err)
		}
	}
}

// TestCallPushes also checks that the leader's two looks at each command do not decode it.
func TestCallPushes(t *testing.T) {
	inThree := callOf("zadd z 1 a 2 b")
	inThree.DB = 3
	x := &proto.Exec{Ops: []proto.ExecOp{{Command: callOf("rpush l a b c")}, {Query: readOf("llen l")}, {Command: callOf("lpop l")}, {Command: callOf("flushdb")}, {Command: inThree}}}
	got := map[proto.PopKey]int{}
	proto.Pushes(x.AppendTo(nil), func(key proto.PopKey, elements int) { got[key] += elements })
	if len(got) != 2 || got[proto.PopKey{Name: "l"}] != 3 || got[proto.PopKey{Name: kv.Qualify(3, "z"), Sorted: true}] != 2 {
		t.Errorf("got %v", got)
	}
	cmd := callOf("hset h f v").AppendTo(nil)
	want(t, "allocations", testing.AllocsPerRun(100, func() {
		proto.Inspect(cmd)
		proto.Pushes(cmd, nil)
	}), 0)
}
