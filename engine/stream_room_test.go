package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// codes lists what became of each command of a transaction.
func codes(r proto.Result) (out []errs.Code) {
	for _, x := range r.Stream.Exec {
		out = append(out, x.Result.Code)
	}
	return out
}

// TestTransactionRoom: all commands of a transaction share the room of one answer, and so do its reads. What finds none is
// refused and has changed nothing, on every node; together they fit a frame.
func TestTransactionRoom(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.fx.Answer = true
		mebi := strings.Repeat("v", 1<<20)
		for n := range uint64(8) {
			l.add("s", sid(n+1, 0), "f", mebi)
		}
		for n := range 4 {
			l.do(&proto.StringSet{Key: fmt.Sprint("k", n), Value: []byte(mebi)})
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		read := proto.ExecOp{Command: &proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 1, Streams: []proto.StreamPosition{{Key: "s", New: true}}}}
		history := proto.ExecOp{Command: &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s"}}}}
		claim := proto.ExecOp{Command: &proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: []proto.StreamID{sid(1, 0), sid(2, 0), sid(3, 0)}, Idle: -1, Time: -1, RetryCount: -1}}
		rng := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamRange, Topic: "s", Stream: &proto.StreamQuery{End: proto.StreamIDMax}}}
		exec := func(ops ...proto.ExecOp) proto.Result {
			t.Helper()
			r := l.do(&proto.Exec{Ops: ops})
			if n := len(proto.AppendResult(nil, &r)); n > limits.FrameBytesMax-(64<<10) {
				t.Errorf("a transaction's result has %d bytes", n)
			}
			again()
			return r
		}
		const no = errs.ReplyTooLarge

		want(t, ">", fmt.Sprint(codes(exec(read, read, read, read, rng, rng))), fmt.Sprint([]errs.Code{errs.OK, errs.OK, no, no, errs.OK, no}))
		want(t, "pending", strings.Count(l.pendings("s", "g"), " c "), 2)
		l.do(read.Command)
		r := exec(history, history)
		want(t, "history", fmt.Sprint(codes(r)), fmt.Sprint([]errs.Code{errs.OK, no}))
		want(t, "history, cut", len(r.Stream.Exec[0].Result.Stream.Reads[0].Entries), 2)
		r = exec(claim, claim)
		want(t, "XCLAIM", fmt.Sprint(codes(r)), fmt.Sprint([]errs.Code{errs.OK, no}))
		want(t, "XCLAIM, cut", len(r.Stream.Exec[0].Result.Stream.Entries), 2)
		r = exec(read, proto.ExecOp{Command: &proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "d", Count: 10}})
		want(t, "XAUTOCLAIM goes on where it found no room", fmt.Sprint(len(r.Stream.Exec[1].Result.Stream.Entries), r.Stream.Exec[1].Result.Stream.Next), fmt.Sprint(1, sid(2, 0)))

		var take []proto.ExecOp
		for n := range 4 {
			take = append(take, proto.ExecOp{Command: &proto.StringGetDel{Key: fmt.Sprint("k", n)}})
		}
		take = append(take, proto.ExecOp{Command: &proto.StringSet{Key: "k3", Value: []byte("x"), Get: true}})
		want(t, "GETDEL, SET GET", fmt.Sprint(codes(exec(take...))), fmt.Sprint([]errs.Code{errs.OK, errs.OK, errs.OK, no, no}))
		want(t, "what was not given is there", len(l.ask(proto.Query{Kind: proto.QueryString, Topic: "k3"}).Value), 1<<20)
	})
}

// TestReadThenDelete: a transaction that reads more than its reply holds deletes nothing behind that, whichever node answers it.
func TestReadThenDelete(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 1})
		mebi := strings.Repeat("v", 1<<20)
		fill := func(key string, n int) {
			l.do(&proto.KeyDelete{Keys: []string{key}})
			for i := range n {
				l.add(key, sid(uint64(i+1), 0), "f", mebi)
			}
		}
		rng := func(key string, reverse bool) proto.ExecOp {
			return proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{End: proto.StreamIDMax, Reverse: reverse}}}
		}
		value := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryString, Topic: "value"}}
		from := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamRead, Stream: &proto.StreamQuery{Streams: []proto.StreamPosition{{Key: "s"}}}}}
		set, remove := proto.ExecOp{Command: &proto.StringSet{Key: "k", Value: []byte("v")}}, proto.ExecOp{Command: &proto.KeyDelete{Keys: []string{"s"}}}
		left := func() uint64 { return l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count }

		fill("s", 5)
		want(t, "at level 1", l.do(&proto.Exec{Ops: []proto.ExecOp{rng("s", false), remove}}).Code, errs.OK)
		want(t, "left", left(), 0)
		l.do(&proto.Level{Level: feature.Level2})
		fill("s", 5)
		fill("other", 2)
		l.do(&proto.StringSet{Key: "value", Value: []byte(mebi)})
		for i, ops := range [][]proto.ExecOp{{rng("s", false), remove}, {rng("s", true), remove, set}, {from, remove}} {
			l.fx.Answer = i%2 == 0
			want(t, "a long stream", l.do(&proto.Exec{Ops: ops}).Code, errs.ReplyTooLarge)
			again()
			want(t, "left", left(), 5)
		}
		want(t, "behind a change", fmt.Sprint(codes(l.do(&proto.Exec{Ops: []proto.ExecOp{set, rng("s", false), remove}}))), fmt.Sprint([]errs.Code{errs.OK, errs.ReplyTooLarge, errs.ReplyTooLarge}))
		want(t, "left", left(), 5)
		l.fx.Answer = true
		fill("s", 2)
		full := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamInfo, Topic: "s", Stream: &proto.StreamQuery{Full: true}}}
		info := l.do(&proto.Exec{Ops: []proto.ExecOp{full, full, rng("s", false), remove}})
		want(t, "beside something long that is not counted", len(info.Stream.Exec[2].Answer.Stream.Reads[0].Entries), 2)
		fill("s", 5)
		want(t, "nothing behind it", l.do(&proto.Exec{Ops: []proto.ExecOp{{Query: &proto.Query{Kind: proto.QueryStreamRead}}, remove, set, rng("other", false), rng("other", false), rng("other", false)}}).Code, errs.OK)

		fill("s", 2)
		want(t, "two that are too much together", l.do(&proto.Exec{Ops: []proto.ExecOp{rng("other", false), rng("s", false), remove}}).Code, errs.ReplyTooLarge)
		fill("other", 1)
		want(t, "with a value", l.do(&proto.Exec{Ops: []proto.ExecOp{rng("other", false), rng("s", true), value, remove}}).Code, errs.ReplyTooLarge)
		r := l.do(&proto.Exec{Ops: []proto.ExecOp{rng("other", false), rng("s", false), remove}})
		want(t, "what fits", fmt.Sprint(codes(r)), fmt.Sprint([]errs.Code{errs.OK, errs.OK, errs.OK}))
		want(t, "given", len(r.Stream.Exec[1].Answer.Stream.Reads[0].Entries), 2)
		again()
		want(t, "left", left(), 0)
	})
}

// TestPartsOfTransaction: what the reads of a transaction have in parts is no more, beside what its commands gave, than one entry
// may have.
func TestPartsOfTransaction(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.fx.Answer = true
	value := strings.Repeat("v", 14<<20)
	add := l.upload(fieldsOf("f", value))
	add.By, add.ID = proto.AddExplicit, sid(1, 0)
	if r := l.do(add); r.Code != errs.OK {
		t.Fatal(r.Code)
	}
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	rng := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamRange, Topic: "s", Stream: &proto.StreamQuery{End: proto.StreamIDMax}}}
	length := proto.ExecOp{Query: &proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}}
	read := proto.ExecOp{Command: &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}}}
	r := l.do(&proto.Exec{Ops: []proto.ExecOp{rng, rng, length, read, length}})
	if got, want := codes(r), []errs.Code{errs.OK, errs.ReplyTooLarge, errs.OK, errs.OK, errs.OK}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	sum := int64(0)
	for _, s := range r.Stream.InParts() {
		sum += s.Parts().Large.Bytes
	}
	if sum < 2*14<<20 || sum > limits.StreamEntryBytesMax {
		t.Errorf("the answer has %d bytes in parts", sum)
	}
}

// TestConsumersFirst: a read of several groups of which one has no room for the consumer gives nothing of the others, and says
// what is full.
func TestConsumersFirst(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	for _, key := range []string{"a", "b"} {
		l.add(key, sid(1, 0), "f", "v")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: key, Group: "g"})
	}
	l.e.shard.Groups.ConsumersMax = 3
	for i := range uint64(3) {
		l.add("b", sid(i+2, 0), "f", "v")
		l.readGroup("b", "g", fmt.Sprint("c", i), 1)
	}
	both := &proto.StreamReadGroup{Group: "g", Consumer: "new", Streams: []proto.StreamPosition{{Key: "a", New: true}, {Key: "b", New: true}}}
	want(t, "a new consumer", l.do(both).Code, errs.TooManyConsumers)
	want(t, "pending", l.pendings("a", "g"), "")
	want(t, "consumers", group.Of(l.e.shard.Topics.ByName["a"]).ByName["g"].Consumers.Len(), 0)
	want(t, "XGROUP CREATECONSUMER", l.group(&proto.StreamGroup{Op: proto.GroupAddConsumer, Key: "b", Group: "g", Consumer: "new"}).Code, errs.TooManyConsumers)
	both.Consumer = "c2"
	want(t, "a known one", len(l.do(both).Stream.Reads), 2)
}

// TestConsumerForEachRequest: a group has room for any number of consumers, one after the other, and keeps those with pending entries.
func TestConsumerForEachRequest(t *testing.T) {
	l := openTest(t, Options{})
	defer func() { l.close() }()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	for i := range uint64(10) {
		id := sid(i+1, 0)
		l.add("s", id, "f", "v")
		l.e.shard.Groups.ConsumersMax = 3
		want(t, "read", l.readGroup("s", "g", fmt.Sprint("c", i), 1), fmt.Sprintf("s: %d-0[f v]", id.Ms))
		if i != 1 {
			l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{id}})
		}
		before := l.fullHash()
		l.checkpoint()
		l.close()
		l.open()
		want(t, "state after a restart", l.fullHash(), before)
	}
	want(t, "pending", l.pendings("s", "g"), "2-0 c1 0 1")
}

// TestWatchOfAbsentKey: the version of a key that does not exist changes when it came and went, and not with other keys.
func TestWatchOfAbsentKey(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		other := "b"
		for store.AbsentBucket(other) == store.AbsentBucket("a") {
			other += "b"
		}
		exec := func(version uint64) errs.Code {
			return l.do(&proto.Exec{Watches: []proto.Watch{{Key: "a", Version: version}}, Ops: []proto.ExecOp{{Command: &proto.StringSet{Key: "done", Value: []byte("x")}}}}).Code
		}
		version := func() uint64 {
			return l.ask(proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{"a"}}}).Keys[0].Version
		}
		watched := version()
		l.do(&proto.StringSet{Key: other, Value: []byte("x")})
		l.add("t", sid(1, 0), "f", "v")
		again()
		l.do(&proto.KeyDelete{Keys: []string{other, "t"}})
		want(t, "other keys came and went", exec(watched), errs.OK)
		l.do(&proto.StringSet{Key: "a", Value: []byte("x")})
		want(t, "it is there", exec(watched), errs.KeyChanged)
		l.do(&proto.KeyDelete{Keys: []string{"a"}})
		again()
		want(t, "it came and went", exec(watched), errs.KeyChanged)
		want(t, "watched anew", exec(version()), errs.OK)
		l.add("a", sid(1, 0), "f", "v")
		watched = version()
		l.do(&proto.KeyRename{From: "a", To: "c"})
		want(t, "it was renamed", exec(watched), errs.KeyChanged)
	})
}

// TestSettingsInTransaction: the settings of a stream and a group are read at their place among the other commands.
func TestSettingsInTransaction(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.fx.Answer = true
	r := l.do(&proto.Exec{Ops: []proto.ExecOp{
		{Query: &proto.Query{Kind: proto.QueryTopic, Topic: "s"}},
		{Command: &proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v")}},
		{Command: &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"}},
		{Command: &proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 7}, Only: proto.OnlyMaxDeliveries}},
		{Query: &proto.Query{Kind: proto.QueryTopic, Topic: "s"}},
		{Query: &proto.Query{Kind: proto.QueryGroup, Topic: "s", Group: "g"}},
		{Query: &proto.Query{Kind: proto.QueryPeek, Topic: "s", Group: "g"}},
	}})
	want(t, "codes", fmt.Sprint(codes(r)), fmt.Sprint([]errs.Code{errs.TopicNotFound, errs.OK, errs.OK, errs.OK, errs.OK, errs.OK, errs.BadRequest}))
	want(t, "the stream", r.Stream.Exec[4].Answer.Topics[0].Next, 1)
	want(t, "the group", r.Stream.Exec[5].Answer.Groups[0].Settings.MaxDeliveries, 7)
}
