package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestMixedLength: where entries do not expire in order, what is kept of earlier counts is what counting anew finds, also for a
// time before or after that of the last count.
func TestMixedLength(t *testing.T) {
	seed := testenv.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	l := openTest(t, Options{})
	defer l.close()
	ids := []proto.StreamID{}
	for step := range 200 {
		var cmds []proto.Command
		switch n := r.IntN(10); {
		case n < 5 || step < 2:
			for range 1 + r.IntN(100) {
				cmds = append(cmds, &proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v"), Retention: time.Duration(r.IntN(40)) * time.Second})
			}
		case n < 7:
			cmds = append(cmds, &proto.StreamDelete{Key: "s", IDs: []proto.StreamID{ids[r.IntN(len(ids))], ids[r.IntN(len(ids))]}})
		case n < 8:
			cmds = append(cmds, &proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: uint64(3000 + r.IntN(3000)), Approx: r.IntN(2) == 0}})
		case n < 9:
			l.pass(time.Duration(r.IntN(3000)) * time.Millisecond)
		default:
			l.checkpoint()
		}
		for _, res := range l.apply(cmds...) {
			if id := res.Published.Stream; id != (proto.StreamID{}) {
				ids = append(ids, id)
			}
		}
		s := l.e.shard.Topics.ByName["s"]
		for _, now := range []int64{l.now.Cluster, l.now.Cluster + r.Int64N(2000), l.now.Cluster} {
			got, err := l.e.shard.Topics.Length(s, now)
			if err != nil {
				t.Fatal(err)
			}
			n := uint64(0)
			for off := s.First(); ; n++ {
				b, i, err := l.e.shard.Topics.FirstLive(s, nil, off, now, false)
				if err != nil {
					t.Fatal(err)
				}
				if b == nil {
					break
				}
				off = b.Base + uint64(i) + 1
			}
			if got != n {
				t.Fatalf("seed %d, step %d: %d entries are counted at %d of %d that exist", seed, step, got, now, n)
			}
		}
	}
}

// TestLargeTrim: however many entries go, the stream ends up beginning behind the last of them that existed, whether they expire in order
// or not.
func TestLargeTrim(t *testing.T) {
	for _, other := range []time.Duration{0, time.Hour, time.Minute} { // none expire, in order, not in order
		l := openTest(t, Options{})
		var ids []proto.StreamID
		for i := range 14 {
			c := &proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v"), Retention: other}
			if i%2 == 0 && other > 0 {
				c.Retention = time.Hour
			}
			for range 999 {
				c.More = append(c.More, fieldsOf("f", "v"))
			}
			for id := l.do(c).Published.Stream; len(ids) < 1000*(i+1); id = proto.NextID(id) {
				ids = append(ids, id)
			}
		}
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{ids[3], ids[5000], ids[9000]}})
		l.pass(2 * time.Minute)
		s := l.e.shard.Topics.ByName["s"]
		for _, c := range []proto.Trim{{By: proto.TrimMaxLen, MaxLen: 6500}, {By: proto.TrimMaxLen, MaxLen: 6499}, {By: proto.TrimMinID, MinID: ids[8500]}, {By: proto.TrimMaxLen, MaxLen: 100}} {
			var live []uint64
			for off := s.First(); ; off++ {
				b, i, err := l.e.shard.Topics.FirstLive(s, nil, off, l.now.Cluster, false)
				if err != nil {
					t.Fatal(err)
				}
				if b == nil {
					break
				}
				off = b.Base + uint64(i)
				live = append(live, off)
			}
			n := len(live) - int(c.MaxLen)
			if c.By == proto.TrimMinID {
				n = 0
				for live[n] < 8500 {
					n++
				}
			}
			went := l.do(&proto.StreamTrim{Key: "s", Trim: c}).Count
			want(t, fmt.Sprintf("%v, %+v", other, c), fmt.Sprint(went, s.First()), fmt.Sprint(n, live[n-1]+1))
		}
		l.close()
	}
}

// TestTrimLooksAtTheEnd: a stream whose entries expire in order is trimmed without a look at those that go.
func TestTrimLooksAtTheEnd(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	for range 10 * topic.ReadAhead {
		l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour, "m")})
	}
	l.checkpoint()
	l.close()
	l.open()
	want(t, "trimmed", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}}).Count, 10*topic.ReadAhead-1)
	if n := len(l.e.shard.Topics.Headers.M); n > 3*topic.ReadAhead {
		t.Errorf("%d of %d blocks were looked at", n, 10*topic.ReadAhead)
	}
}

// TestTrimKeepsTheCount: where entries do not expire in order, one that is trimmed does not have the others counted anew.
func TestTrimKeepsTheCount(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	for i := range 10 * topic.ReadAhead {
		l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour-time.Duration(i)*time.Second, "m")})
	}
	l.checkpoint()
	l.close()
	l.open()
	trim := func(left uint64) int64 {
		return l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: left}}).Count
	}
	want(t, "trimmed", trim(200), 10*topic.ReadAhead-200)
	l.e.shard.Topics.Headers.Reset(8 << 20)
	want(t, "trimmed", trim(199), 1)
	if n := len(l.e.shard.Topics.Headers.M); n > 3*topic.ReadAhead {
		t.Errorf("%d of 200 blocks were looked at", n)
	}
	want(t, "length", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, 199)
}

// TestScanWithinEntry: SCAN in a transaction, or behind a write in a pipeline, does not sort all keys anew.
func TestScanWithinEntry(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.fx.Answer = true
	sets := make([]proto.Command, 20_000)
	for i := range sets {
		sets[i] = &proto.StringSet{Key: fmt.Sprint("k", i)}
	}
	l.apply(sets...)
	scan := &proto.Exec{Ops: []proto.ExecOp{{Query: &proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: 1}}}}}
	l.do(scan)
	if n := allocated(func() { l.do(scan) }); n > 200<<10 {
		t.Errorf("%d bytes were allocated", n)
	}
}

// TestScanIsBounded: a pattern that is made to cost time ends a step of SCAN early, and takes the room of the reads behind it in a transaction.
func TestScanIsBounded(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.fx.Answer = true
	l.do(&proto.Level{Level: feature.Level2})
	const count = 10
	sets := []proto.Command{&proto.StringSet{Key: "b"}}
	for i := range count {
		sets = append(sets, &proto.StringSet{Key: fmt.Sprint(i) + strings.Repeat("a", 4000)})
	}
	l.apply(append(sets, &proto.StringSet{Key: strings.Repeat("a", 1000) + "b"})...)
	q := proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: 1000, Match: "*" + strings.Repeat("a", 1000) + "b"}}
	exec := &proto.Exec{Ops: slices.Repeat([]proto.ExecOp{{Query: &q}}, 5)}
	got := l.do(exec).Stream.Exec
	if first, last := got[0], got[len(got)-1]; first.Answer == nil || last.Result.Code != errs.ReplyTooLarge {
		t.Errorf("the first of many in a transaction: %v, the last: %v", first.Result.Code, last.Result.Code)
	}
	steps, found := 1, 0
	for a := l.ask(q); ; a = l.ask(q) {
		found += len(a.Keys)
		q.Stream.Cursor = a.Next
		if a.Next == 0 {
			break
		}
		steps++
	}
	if steps < 2 || steps > count || found != 1 {
		t.Errorf("%d steps have found %d keys", steps, found)
	}
	// What is looked at within reason costs a transaction nothing.
	q.Stream.Cursor, q.Stream.Match = 0, "*a?b"
	exec.Ops = slices.Repeat(exec.Ops[:1], 10)
	for _, x := range l.do(exec).Stream.Exec {
		if x.Answer == nil {
			t.Fatalf("an ordinary SCAN in a transaction: %v", x.Result.Code)
		}
	}
}
