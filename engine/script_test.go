package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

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

func TestSpeculationNeedsItsReadsUnchanged(t *testing.T) {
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
		l := openForGroupScripts(t, Options{})
		l.apply(callOf("set string 1"), xadd)
		s := l.e.BeginTransaction(l.now).Speculation
		speculate(s, x.read)
		l.direct(x.between)
		speculate(s, "get any")
		want(t, fmt.Sprintf("%v, then %v: a conflict", x.read, x.between), s.Conflict(), x.conflict)
		s.Close()
	}
}

func TestSpeculationRecordsOnlyChanges(t *testing.T) {
	l := openForGroupScripts(t, Options{})
	l.apply(callOf("sadd set a b c d e f"), &proto.StreamAdd{Key: "stream", Fields: fieldsOf("f", "v")})
	txn := l.e.BeginTransaction(l.now)
	defer txn.Close()
	s := txn.Speculation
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
	l.apply(commitOfScript(t, txn))
	want(t, "what SPOP left", l.direct("smembers set"), left)
}

// Objects that a speculation creates must not share rows with those that the engine creates meanwhile.
//
//tier:concurrent
func TestSpeculationBesideNewKeys(t *testing.T) {
	l := openForGroupScripts(t, Options{})
	push := func(key string) string { return "rpush " + key + strings.Repeat(" "+strings.Repeat(key, 500), 20) }
	s := l.e.BeginTransaction(l.now).Speculation
	defer s.Close()
	speculate(s, push("a"))
	l.direct(push("b"))
	want(t, "the engine's new list", speculate(s, "lrange b 0 -1"), l.direct("lrange b 0 -1"))
}
