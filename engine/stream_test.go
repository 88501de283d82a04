package engine

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func sid(ms, seq uint64) proto.StreamID { return proto.StreamID{Ms: ms, Seq: seq} }

// do applies one command as an entry of its own.
func (l *testLog) do(c proto.Command) proto.Result {
	l.t.Helper()
	r := l.apply(c)[0]
	if err := l.e.LoadResult(&r); err != nil {
		l.t.Fatal(err)
	}
	return r
}

// add is XADD key ms-seq fields….
func (l *testLog) add(key string, id proto.StreamID, fields ...string) {
	l.t.Helper()
	if r := l.do(&proto.StreamAdd{Key: key, By: proto.AddExplicit, ID: id, Fields: fieldsOf(fields...)}); r.Code != errs.OK || r.Published.Stream != id {
		l.t.Fatalf("XADD %s %v: %v, %v", key, id, r.Code, r.Published.Stream)
	}
}

func (l *testLog) ask(q proto.Query) *proto.StreamAnswer {
	l.t.Helper()
	q.Now = l.now.Cluster
	a, err := l.e.Query(q)
	if err != nil {
		l.t.Fatal(err)
	}
	return a.Stream
}

func showEntries(list []proto.StreamEntry) string {
	var b strings.Builder
	for i, s := range list {
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%d-%d", s.ID.Ms, s.ID.Seq)
		if s.Deleted {
			b.WriteString("!")
		}
		if s.Fields != nil {
			fmt.Fprintf(&b, "%s", s.Fields)
		}
		if s.Claimed {
			fmt.Fprintf(&b, "(%d,%d)", s.Idle, s.Count)
		}
	}
	return b.String()
}

func showReads(list []proto.StreamRead) string {
	var parts []string
	for _, r := range list {
		parts = append(parts, r.Key+": "+showEntries(r.Entries))
	}
	return strings.Join(parts, "; ")
}

func (l *testLog) rng(key string, start, end proto.StreamID, count uint64, reverse bool) string {
	l.t.Helper()
	return showEntries(l.ask(proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{Start: start, End: end, Count: count, Reverse: reverse}}).Reads[0].Entries)
}

func (l *testLog) all(key string) string {
	return l.rng(key, proto.StreamIDMin, proto.StreamIDMax, 0, false)
}

func (l *testLog) readGroup(key, group, consumer string, count uint64, from ...proto.StreamID) string {
	l.t.Helper()
	p := proto.StreamPosition{Key: key, New: len(from) == 0}
	if len(from) > 0 {
		p.ID = from[0]
	}
	r := l.do(&proto.StreamReadGroup{Group: group, Consumer: consumer, Streams: []proto.StreamPosition{p}, Count: count})
	if r.Code != errs.OK {
		return r.Code.String()
	}
	if r.Stream == nil {
		return "nil"
	}
	return showReads(r.Stream.Reads)
}

func (l *testLog) pendings(key, group string) string {
	l.t.Helper()
	var parts []string
	p := l.ask(proto.Query{Kind: proto.QueryPendingRange, Topic: key, Group: group, Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 1000}}).Pending
	for _, e := range p.Entries {
		parts = append(parts, fmt.Sprintf("%d-%d %s %d %d", e.ID.Ms, e.ID.Seq, e.Consumer, e.Idle, e.Count))
	}
	return strings.Join(parts, "; ")
}

func (l *testLog) group(c *proto.StreamGroup) proto.Result {
	l.t.Helper()
	if c.EntriesRead == 0 {
		c.EntriesRead = -1
	}
	return l.do(c)
}

func want[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n got %v\nwant %v", what, got, want)
	}
}

// restarts runs a test as it is, and with the memory lost behind every entry: from a checkpoint, and with a replay.
func restarts(t *testing.T, f func(t *testing.T, l *testLog, again func())) {
	for _, mode := range []string{"kept", "checkpoint", "replay"} {
		t.Run(mode, func(t *testing.T) {
			l := openTest(t, Options{RecentBytes: map[bool]int64{true: -1}[mode == "checkpoint"]})
			defer func() { l.close() }()
			again := func() {}
			if mode != "kept" {
				again = func() {
					before := l.fullHash()
					if mode == "checkpoint" {
						l.checkpoint()
					}
					l.close()
					l.open()
					if h := l.fullHash(); h != before {
						t.Fatalf("state %x after a restart, was %x", h, before)
					}
				}
			}
			f(t, l, again)
		})
	}
}

func TestStreamAddRange(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.add("s", sid(5, 1), "a", "1")
		l.add("s", sid(5, 7), "b", "2", "b", "3")
		again()
		l.add("s", sid(9, 0), "c", "")
		for _, c := range []struct {
			by   proto.AddID
			id   proto.StreamID
			code errs.Code
		}{{proto.AddExplicit, sid(9, 0), errs.StreamIDTooLow}, {proto.AddExplicit, sid(0, 0), errs.StreamIDZero}, {proto.AddAutoSeq, sid(8, 0), errs.StreamIDTooLow}, {proto.AddExplicit, sid(3, 3), errs.StreamIDTooLow}} {
			want(t, fmt.Sprint(c), l.do(&proto.StreamAdd{Key: "s", By: c.by, ID: c.id, Fields: fieldsOf("x", "y")}).Code, c.code)
		}
		want(t, "ms-*", l.do(&proto.StreamAdd{Key: "s", By: proto.AddAutoSeq, ID: sid(9, 0), Fields: fieldsOf("d", "4")}).Published.Stream, sid(9, 1))
		again()
		want(t, "*", l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("e", "5")}).Published.Stream, proto.StreamID{Ms: uint64(l.now.Wall)})
		want(t, "NOMKSTREAM", l.do(&proto.StreamAdd{Key: "none", NoCreate: true, Fields: fieldsOf("e", "5")}).Code, errs.TopicNotFound)
		again()
		want(t, "all", l.all("s"), fmt.Sprintf("5-1[a 1] 5-7[b 2 b 3] 9-0[c ] 9-1[d 4] %d-0[e 5]", l.now.Wall))
		want(t, "range", l.rng("s", sid(5, 2), sid(9, 0), 0, false), "5-7[b 2 b 3] 9-0[c ]")
		want(t, "count", l.rng("s", sid(5, 0), proto.StreamIDMax, 2, false), "5-1[a 1] 5-7[b 2 b 3]")
		want(t, "reverse", l.rng("s", proto.StreamIDMin, sid(9, 0), 2, true), "9-0[c ] 5-7[b 2 b 3]")
		want(t, "reverse all", l.rng("s", sid(5, 7), proto.StreamIDMax, 0, true), fmt.Sprintf("%d-0[e 5] 9-1[d 4] 9-0[c ] 5-7[b 2 b 3]", l.now.Wall))
		want(t, "XLEN", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, 5)
		want(t, "XLEN of nothing", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "none"}).Count, 0)
		r := l.ask(proto.Query{Kind: proto.QueryStreamRead, Stream: &proto.StreamQuery{Streams: []proto.StreamPosition{{Key: "s", ID: sid(9, 0)}, {Key: "s", New: true}, {Key: "s", Tail: true}, {Key: "none", New: true}}}})
		want(t, "XREAD", showReads(r.Reads), fmt.Sprintf("s: 9-1[d 4] %d-0[e 5]; s: ; s: %d-0[e 5]; none: ", l.now.Wall, l.now.Wall))
		want(t, "$", r.Reads[1].From, proto.StreamID{Ms: uint64(l.now.Wall)})
		l.add("s", proto.StreamIDMax, "z", "z")
		want(t, "exhausted", l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("x", "y")}).Code, errs.StreamExhausted)
		want(t, "exhausted publish", l.do(&proto.Publish{Topic: "s", Messages: messages(0, "x")}).Code, errs.StreamExhausted)
	})
}

// TestStreamOneBlock: a pipeline of XADDs is one block, whatever its IDs are.
func TestStreamOneBlock(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.apply(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(1, 1), Fields: fieldsOf("a", "1")}, &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(1, 2), Fields: fieldsOf("a", "2")},
			&proto.StreamAdd{Key: "other", Fields: fieldsOf("a", "x")}, &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(7, 0), Fields: fieldsOf("a", "3")},
			&proto.Publish{Topic: "s", Messages: messages(0, "b")})
		again()
		rows := 0
		if err := l.e.shard.Store.Scan(store.RowBlock, func(_, _ []byte) error { rows++; return nil }); err != nil {
			t.Fatal(err)
		}
		want(t, "blocks", rows, 2)
		want(t, "all", l.all("s"), fmt.Sprintf("1-1[a 1] 1-2[a 2] 7-0[a 3] %d-0[body b content-type text/plain]", l.now.Wall))
		want(t, "one", l.rng("s", sid(7, 0), sid(7, 0), 0, false), "7-0[a 3]")
	})
}

func TestStreamDeleteTrim(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		for i := range uint64(10) {
			l.add("s", sid(i+1, 0), "n", fmt.Sprint(i+1))
		}
		want(t, "XDEL", l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(3, 0), sid(3, 0), sid(99, 0), sid(1, 0)}}).Count, 2)
		again()
		want(t, "XLEN", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, 8)
		want(t, "left", l.rng("s", proto.StreamIDMin, sid(4, 0), 0, false), "2-0[n 2] 4-0[n 4]")
		want(t, "left in reverse", l.rng("s", proto.StreamIDMin, sid(4, 0), 0, true), "4-0[n 4] 2-0[n 2]")
		want(t, "XTRIM", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 6}}).Count, 2)
		again()
		want(t, "left", l.rng("s", proto.StreamIDMin, sid(6, 0), 0, false), "5-0[n 5] 6-0[n 6]")
		want(t, "XTRIM ~", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1, Approx: true}}).Count, 0)
		want(t, "XTRIM MINID", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMinID, MinID: sid(8, 1)}}).Count, 4)
		again()
		want(t, "left", l.all("s"), "9-0[n 9] 10-0[n 10]")
		i := l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}).Info
		want(t, "info", fmt.Sprint(i.Length, i.Last, i.MaxDeleted, i.EntriesAdded, i.FirstID), "2 {10 0} {3 0} 10 {9 0}")
		want(t, "ends", showEntries([]proto.StreamEntry{*i.First, *i.Final}), "9-0[n 9] 10-0[n 10]")
		l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(11, 0), Trim: proto.Trim{By: proto.TrimMaxLen}, Fields: fieldsOf("a", "b")})
		want(t, "left", l.all("s"), "")
		again()
		want(t, "exists", l.ask(proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{"s"}}}).Keys[0].Type, proto.KeyStream)
		// The ID may go back behind what was trimmed, and the same IDs come again.
		want(t, "XSETID", l.do(&proto.StreamSetID{Key: "s", ID: sid(2, 0), EntriesAdded: -1}).Code, errs.StreamIDDeleted)
		want(t, "XSETID", l.do(&proto.StreamSetID{Key: "s", ID: sid(5, 0), EntriesAdded: 50, MaxDeleted: sid(5, 0)}).Code, errs.OK)
		l.add("s", sid(6, 0), "n", "six")
		again()
		l.add("s", sid(9, 0), "n", "nine")
		again()
		want(t, "again", l.all("s"), "6-0[n six] 9-0[n nine]")
		want(t, "again from the middle", l.rng("s", sid(7, 0), proto.StreamIDMax, 0, false), "9-0[n nine]")
		want(t, "XDEL", l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(9, 0)}}).Count, 1)
		want(t, "XDEL again", l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(9, 0)}}).Count, 0)
		again()
		want(t, "left", l.all("s"), "6-0[n six]")
		want(t, "added", l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}).Info.EntriesAdded, 52)
	})
}

// TestStreamTrimRuns: ~ removes whole runs of a hundred entries, as many as fit into what is to go and into LIMIT.
func TestStreamTrimRuns(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Level{Level: feature.Level2})
		fill := func(key string) {
			for i := range uint64(250) {
				l.add(key, sid(i+1, 0), "n", "x")
			}
		}
		left := func(key string) string {
			again()
			i := l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: key}).Info
			return fmt.Sprint(i.Length, " from ", refID(i.FirstID))
		}
		for i, c := range []struct {
			trim    proto.Trim
			removed int64
			left    string
		}{
			{proto.Trim{By: proto.TrimMaxLen, MaxLen: 100}, 100, "150 from 101-0"},
			{proto.Trim{By: proto.TrimMaxLen, MaxLen: 151}, 0, "250 from 1-0"},
			{proto.Trim{By: proto.TrimMaxLen, MaxLen: 150}, 100, "150 from 101-0"},
			{proto.Trim{By: proto.TrimMaxLen}, 250, "0 from 0-0"}, // and the last one when everything goes
			{proto.Trim{By: proto.TrimMinID, MinID: sid(900, 0)}, 250, "0 from 0-0"},
			{proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}, 200, "50 from 201-0"},
			{proto.Trim{By: proto.TrimMaxLen, Limit: 249}, 200, "50 from 201-0"},
			{proto.Trim{By: proto.TrimMaxLen, Limit: 199}, 100, "150 from 101-0"},
			{proto.Trim{By: proto.TrimMaxLen, Limit: 99}, 0, "250 from 1-0"},
			{proto.Trim{By: proto.TrimMinID, MinID: sid(101, 0)}, 100, "150 from 101-0"},
			{proto.Trim{By: proto.TrimMinID, MinID: sid(100, 0)}, 0, "250 from 1-0"},
			{proto.Trim{By: proto.TrimMinID, MinID: sid(900, 0), Limit: 100}, 100, "150 from 101-0"},
		} {
			c.trim.Approx = true
			key := fmt.Sprint("s", i)
			fill(key)
			want(t, fmt.Sprintf("XTRIM %+v", c.trim), l.do(&proto.StreamTrim{Key: key, Trim: c.trim}).Count, c.removed)
			want(t, fmt.Sprintf("left by XTRIM %+v", c.trim), left(key), c.left)
		}

		// An XADD counts the entry that it adds.
		fill("a")
		add := func(ms uint64, trim proto.Trim) {
			trim.Approx = true
			want(t, "XADD", l.do(&proto.StreamAdd{Key: "a", By: proto.AddExplicit, ID: sid(ms, 0), Fields: fieldsOf("n", "x"), Trim: trim}).Code, errs.OK)
		}
		add(251, proto.Trim{By: proto.TrimMaxLen, MaxLen: 152})
		want(t, "left by an XADD that is short of a run", left("a"), "251 from 1-0")
		add(252, proto.Trim{By: proto.TrimMaxLen, MaxLen: 152})
		want(t, "left by XADD MAXLEN ~", left("a"), "152 from 101-0")
		add(253, proto.Trim{By: proto.TrimMinID, MinID: sid(240, 0)})
		want(t, "left by XADD MINID ~", left("a"), "53 from 201-0")
	})
}

func TestStreamGroups(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		for i := range uint64(5) {
			l.add("s", sid(i+1, 0), "n", fmt.Sprint(i+1))
		}
		want(t, "no key", l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "none", Group: "g"}).Code, errs.TopicNotFound)
		want(t, "create", l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"}).Code, errs.OK)
		want(t, "busy", l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", ID: sid(9, 9)}).Code, errs.GroupExists)
		want(t, "create $", l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "end", Last: true}).Code, errs.OK)
		again()
		want(t, "no group", l.readGroup("s", "none", "c", 0), "group_not_found")
		want(t, ">", l.readGroup("s", "g", "alice", 2), "s: 1-0[n 1] 2-0[n 2]")
		l.pass(time.Second)
		again()
		want(t, ">", l.readGroup("s", "g", "bob", 2), "s: 3-0[n 3] 4-0[n 4]")
		want(t, "at the end", l.readGroup("s", "end", "c", 0), "nil")
		want(t, "pending", l.pendings("s", "g"), "1-0 alice 1000 1; 2-0 alice 1000 1; 3-0 bob 0 1; 4-0 bob 0 1")
		again()
		want(t, "history", l.readGroup("s", "g", "alice", 0, sid(1, 0)), "s: 2-0[n 2]")
		want(t, "empty history", l.readGroup("s", "g", "carol", 0, sid(0, 0)), "s: ")
		acked := l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(1, 0), sid(1, 0), sid(5, 0)}, Each: true})
		want(t, "XACK", acked.Count, 1)
		want(t, "XACK, each", fmt.Sprint(acked.Stream.Statuses), "[1 -1 -1]")
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(4, 0)}})
		again()
		want(t, "deleted in history", l.readGroup("s", "g", "bob", 0, sid(0, 0)), "s: 3-0[n 3] 4-0!")
		want(t, "pending", l.pendings("s", "g"), "2-0 alice 0 2; 3-0 bob 0 2; 4-0 bob 0 1")
		l.pass(5 * time.Second)
		r := l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "carol", MinIdle: 3000, IDs: []proto.StreamID{sid(2, 0), sid(4, 0), sid(5, 0)}, Idle: -1, Time: -1, RetryCount: -1})
		want(t, "XCLAIM", showEntries(r.Stream.Entries), "2-0[n 2]")
		want(t, "pending", l.pendings("s", "g"), "2-0 carol 0 3; 3-0 bob 5000 2")
		again()
		r = l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "carol", IDs: []proto.StreamID{sid(5, 0)}, Idle: 7000, Time: -1, RetryCount: -1, Force: true, JustID: true})
		want(t, "XCLAIM FORCE JUSTID", showEntries(r.Stream.Entries), "5-0")
		want(t, "pending", l.pendings("s", "g"), "2-0 carol 0 3; 3-0 bob 5000 2; 5-0 carol 7000 1")
		again()
		want(t, "> moves what is pending", l.readGroup("s", "g", "bob", 0), "s: 5-0[n 5]")
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(2, 0)}})
		l.pass(time.Second)
		r = l.do(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "dave", MinIdle: 1, Count: 2})
		want(t, "XAUTOCLAIM", fmt.Sprintf("%s %v %v", showEntries(r.Stream.Entries), r.Stream.Deleted, r.Stream.Next), "3-0[n 3] [{2 0}] {5 0}")
		again()
		p := l.ask(proto.Query{Kind: proto.QueryPending, Topic: "s", Group: "g"}).Pending
		want(t, "summary", fmt.Sprintf("%d %v %v %d %s %s", p.Total, p.Min, p.Max, len(p.Consumers), p.Consumers[0].Name, p.Consumers[1].Name), "2 {3 0} {5 0} 2 bob dave")
		want(t, "DELCONSUMER", l.group(&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "s", Group: "g", Consumer: "dave"}).Count, 1)
		again()
		want(t, "pending", l.pendings("s", "g"), "5-0 bob 1000 1")
		want(t, "CREATECONSUMER", l.group(&proto.StreamGroup{Op: proto.GroupAddConsumer, Key: "s", Group: "g", Consumer: "dave"}).Count, 1)
		want(t, "reserved", l.readGroup("s", "g", proto.HTTPConsumer, 1), "reserved_consumer")
		again()
		want(t, "SETID", l.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g", ID: sid(1, 0)}).Code, errs.OK)
		want(t, "acked and given again", l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(5, 0)}}).Count, 1)
		again()
		want(t, "once more", l.readGroup("s", "g", "erin", 0), "s: 3-0[n 3] 5-0[n 5]")
		want(t, "SETID ahead", l.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g", ID: sid(7, 0)}).Code, errs.OK)
		l.add("s", sid(6, 0), "n", "6")
		l.add("s", sid(7, 0), "n", "7")
		again()
		l.add("s", sid(8, 0), "n", "8")
		want(t, "behind the position", l.readGroup("s", "g", "erin", 0), "s: 8-0[n 8]")
		want(t, "DESTROY", l.group(&proto.StreamGroup{Op: proto.GroupDestroy, Key: "s", Group: "g"}).Count, 1)
		again()
		want(t, "DESTROY", l.group(&proto.StreamGroup{Op: proto.GroupDestroy, Key: "s", Group: "g"}).Count, 0)
		want(t, "gone", l.readGroup("s", "g", "erin", 0), "group_not_found")
	})
}

func TestKeyspace(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		types := func(names ...string) string {
			var out []string
			for _, k := range l.ask(proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: names}}).Keys {
				out = append(out, fmt.Sprintf("%s %v %d", k.Name, k.Type, k.TTL))
			}
			return strings.Join(out, "; ")
		}
		l.add("s", sid(1, 0), "a", "1")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.readGroup("s", "g", "c", 0)
		want(t, "SET NX", l.do(&proto.StringSet{Key: "k", Value: []byte("v"), When: proto.IfAbsent, By: proto.Deadline{Set: true, Ms: 5000}}).Count, 1)
		want(t, "SET NX again", l.do(&proto.StringSet{Key: "k", Value: []byte("w"), When: proto.IfAbsent}).Count, 0)
		again()
		want(t, "types", types("s", "k", "none"), "s stream -1; k string 5000; none none -1")
		want(t, "GET", string(l.ask(proto.Query{Kind: proto.QueryString, Topic: "k"}).Value), "v")
		want(t, "wrong type", l.do(&proto.StreamAdd{Key: "k", Fields: fieldsOf("a", "b")}).Code, errs.WrongType)
		want(t, "wrong type", l.do(&proto.Publish{Topic: "k", Messages: messages(0, "x")}).Code, errs.WrongType)
		want(t, "wrong type", l.do(&proto.StringGetDel{Key: "s"}).Code, errs.WrongType)
		want(t, "RENAME", l.do(&proto.KeyRename{From: "s", To: "t"}).Count, 1)
		again()
		want(t, "renamed", l.all("t")+l.all("s"), "1-0[a 1]")
		want(t, "pending", l.pendings("t", "g"), "1-0 c 0 1")
		want(t, "RENAMENX", l.do(&proto.KeyRename{From: "t", To: "k", KeepTarget: true}).Count, 0)
		want(t, "EXPIRE", l.do(&proto.KeyExpire{Key: "t", By: proto.Deadline{Set: true, Absolute: true, Ms: l.now.Wall + 3000}}).Count, 1)
		want(t, "EXPIRE GT", l.do(&proto.KeyExpire{Key: "t", By: proto.Deadline{Set: true, Ms: 2000}, When: proto.IfGreater}).Count, 0)
		l.pass(2999 * time.Millisecond)
		again()
		want(t, "types", types("t", "k"), "t stream 1; k string 2001")
		l.pass(time.Millisecond)
		want(t, "expired for a reader", types("t", "k"), "t none -1; k string 2000")
		want(t, "DBSIZE", l.ask(proto.Query{Kind: proto.QueryDBSize}).Count, 1)
		l.do(&proto.Tick{})
		again()
		want(t, "topics", len(l.e.shard.Topics.ByName), 0)
		want(t, "PERSIST", l.do(&proto.KeyExpire{Key: "k"}).Count, 1)
		want(t, "PERSIST again", l.do(&proto.KeyExpire{Key: "k"}).Count, 0)
		l.add("t", sid(1, 0), "a", "new")
		l.add("u", sid(1, 0), "a", "u")
		l.do(&proto.StreamAdd{Key: "s[1]", Fields: fieldsOf("a", "b")})
		again()
		var names []string
		for next, first := uint64(0), true; first || next != 0; first = false {
			a := l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Cursor: next, Count: 1}})
			for _, k := range a.Keys {
				names = append(names, k.Name)
			}
			next = a.Next
		}
		want(t, "SCAN", strings.Join(names, " "), "k t u s[1]")
		want(t, "KEYS", len(l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Match: "[^k]"}}).Keys), 2)
		want(t, "SCAN TYPE", l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Type: "string"}}).Keys[0].Name, "k")
		want(t, "DEL", l.do(&proto.KeyDelete{Keys: []string{"t", "t", "k", "none"}}).Count, 2)
		want(t, "deleted", l.all("t"), "")
		again()
		r := l.do(&proto.StringSet{Key: "u", Value: []byte("x"), Get: true})
		want(t, "SET GET of a stream", r.Code, errs.WrongType)
		l.do(&proto.StringSet{Key: "u", Value: []byte("x")})
		want(t, "GETDEL", string(l.do(&proto.StringGetDel{Key: "u"}).Stream.Value), "x")
		for i := range 8 {
			l.do(&proto.StringSet{Key: fmt.Sprint("k", i), Value: []byte("x")})
		}
		l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{}})
		l.do(&proto.KeyDelete{Keys: []string{"s[1]", "k0", "k1", "k2"}})
		want(t, "SCAN behind keys that are gone", fmt.Sprint(l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: 1}}).Keys), fmt.Sprint([]proto.KeyInfo{l.e.shard.Keyspace.KeyInfo("k3", 0)}))
		l.do(&proto.Flush{})
		l.do(&proto.StringSet{Key: "only", Value: []byte("x")})
		want(t, "SCAN after FLUSHALL", len(l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: 1}}).Keys), 1)
		l.do(&proto.Flush{})
		again()
		want(t, "FLUSHALL", l.ask(proto.Query{Kind: proto.QueryDBSize}).Count, 0)
		l.checkpoint()
		for _, kind := range append([]byte{store.RowString, store.RowExpiry}, store.TopicRows...) {
			if err := l.e.shard.Store.Scan(kind, func(key, _ []byte) error { return fmt.Errorf("left behind: %c %x", kind, key) }); err != nil && (kind != store.RowFloor || !strings.Contains(err.Error(), "0000000000000000")) {
				t.Error(err)
			}
		}
	})
}

// TestKeyspaceFigures: an average over more keys than their deadlines have milliseconds, and one over more than a clock counts.
func TestKeyspaceFigures(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	const keys = 2 * keys.SampleSize
	set := make([]proto.Command, keys)
	for _, by := range []proto.Deadline{{Set: true, Ms: 500}, {Set: true, Absolute: true, Ms: 1 << 61}} {
		for i := range set {
			set[i] = &proto.StringSet{Key: fmt.Sprint("k", i), By: by}
		}
		l.apply(set...)
		k := l.e.Keyspace()
		if k.Keys != keys || k.Expiring != keys || k.TTL < 500*time.Millisecond || by.Ms == 500 && k.TTL != 500*time.Millisecond {
			t.Errorf("%+v", k)
		}
	}
}

func TestExec(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.fx.Answer = true
		l.add("s", sid(1, 0), "a", "1")
		v := l.ask(proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{"s", "none"}}}).Keys
		x := &proto.Exec{Watches: []proto.Watch{{Key: "s", Version: v[0].Version}, {Key: "none", Version: v[1].Version}}, Ops: []proto.ExecOp{
			{Command: &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(2, 0), Fields: fieldsOf("b", "2")}},
			{Query: &proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}},
			{Command: &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(1, 0), Fields: fieldsOf("c", "3")}},
			{Query: &proto.Query{Kind: proto.QueryStreamRange, Topic: "s", Stream: &proto.StreamQuery{End: proto.StreamIDMax}}},
			{Command: &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", EntriesRead: -1}},
			{Command: &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}}},
			{Command: &proto.KeyDelete{Keys: []string{"s"}}},
			{Query: &proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}},
		}}
		again()
		r := l.do(x)
		got := r.Stream.Exec
		want(t, "first", got[0].Result.Published.Stream, sid(2, 0))
		want(t, "XLEN inside", got[1].Answer.Stream.Count, 2)
		want(t, "refused alone", got[2].Result.Code, errs.StreamIDTooLow)
		want(t, "XRANGE inside", showEntries(got[3].Answer.Stream.Reads[0].Entries), "1-0[a 1] 2-0[b 2]")
		want(t, "read at its place", len(got[5].Result.Stream.Reads[0].Entries), 2)
		want(t, "deleted", got[7].Result.Code, errs.TopicNotFound)
		again()
		want(t, "the watched key changed", l.do(x).Code, errs.KeyChanged)
		want(t, "nothing was done", l.all("s"), "")
		read := &got[5].Result.Stream.Reads[0]
		*read = proto.StreamRead{Key: read.Key, Entries: read.Entries, From: read.From, Cut: read.Cut} // the codec drops the mark of a read of new entries
		if b, err := proto.DecodeResult(proto.AppendResult(nil, &r)); err != nil || !reflect.DeepEqual(b, r) {
			t.Errorf("%+v, %v", b, err)
		}
	})
}

// TestStreamIncarnations is decision 19 for streams: a key that is deleted and made again within one checkpoint interval is
// another stream, a group may stand at an ID that is still to come, and what is trimmed below a pending list stays pending.
func TestStreamIncarnations(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.add("s", sid(1, 0), "n", "old")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		want(t, ">", l.readGroup("s", "g", "alice", 0), "s: 1-0[n old]")
		l.add("s", sid(2, 0), "n", "old")
		lease := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries
		want(t, "receive", len(lease), 1)
		again()
		want(t, "DEL", l.do(&proto.KeyDelete{Keys: []string{"s"}}).Count, 1)
		l.add("s", sid(1, 0), "n", "new") // the ID is free again, and the name leads elsewhere
		again()
		want(t, "the group went with it", l.readGroup("s", "g", "alice", 0), "group_not_found")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		again()
		if code := l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{lease[0].Receipt}}).Codes[0]; code == errs.OK {
			t.Error("a receipt of the stream that was deleted acknowledges something in the new one")
		}
		want(t, "nothing is pending", l.pendings("s", "g"), "")
		want(t, "only the new one", l.readGroup("s", "g", "alice", 0), "s: 1-0[n new]")
		want(t, "pending", l.pendings("s", "g"), "1-0 alice 0 1")

		want(t, "ahead", l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "later", ID: sid(5, 0)}).Code, errs.OK)
		l.add("s", sid(2, 0), "n", "2")
		again()
		l.add("s", sid(5, 0), "n", "5")
		want(t, "up to the position", l.readGroup("s", "later", "bob", 0), "nil")
		l.add("s", sid(5, 1), "n", "5-1")
		again()
		want(t, "behind it", l.readGroup("s", "later", "bob", 0), "s: 5-1[n 5-1]")

		want(t, "XTRIM", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}}).Count, 4)
		again()
		want(t, "still pending", l.pendings("s", "g"), "1-0 alice 0 1")
		want(t, "history", l.readGroup("s", "g", "alice", 0, sid(0, 0)), "s: 1-0!")
		want(t, "XACK", l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(1, 0)}}).Count, 1)
		again()
		want(t, "not any more", l.pendings("s", "g"), "")
	})
}

// TestLargeEntries: an entry of XADD may have 3 MiB; an answer holds as many as fit, told by their own sizes and not by the average of
// their blocks, also when those are read back.
func TestLargeEntries(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		value := strings.Repeat("v", limits.FieldsBytesMax-10)
		add := func(n uint64, value string) *proto.StreamAdd {
			return &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(n, 0), Fields: fieldsOf("f", value)}
		}
		for n := range uint64(4) {
			cmds := []proto.Command{add(n*100+1, value)}
			for k := range uint64(50) {
				cmds = append(cmds, add(n*100+k+2, "small"))
			}
			l.apply(cmds...)
		}
		want(t, "above the limit", l.do(add(1000, value+"0123456789")).Code, errs.MessageTooLarge)
		again()
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.readGroup("s", "g", "c", 0) // as much as fits
		for range 4 {
			l.readGroup("s", "g", "c", 0)
		}
		again()
		large := []proto.StreamID{sid(1, 0), sid(101, 0), sid(201, 0), sid(301, 0)}
		r := l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "d", IDs: large, Idle: -1, Time: -1, RetryCount: -1})
		if n := len(r.Stream.Entries); n != 2 {
			t.Errorf("%d entries of 3 MiB were claimed at once, want those up to the bound of 4 MiB: 2", n)
		}
		for _, e := range r.Stream.Entries {
			if len(e.Fields) != 2 || string(e.Fields[1]) != value {
				t.Errorf("entry %v came back with %d fields", e.ID, len(e.Fields))
			}
		}
		a := l.ask(proto.Query{Kind: proto.QueryStreamRange, Topic: "s", Stream: &proto.StreamQuery{End: proto.StreamIDMax}}).Reads[0]
		if n := len(a.Entries); !a.Cut || n <= 50 || n >= 102 {
			t.Errorf("%d entries in one answer, cut %v: want the first 3 MiB and what is small", n, a.Cut)
		}
	})
}

// TestStreamAddSeveral: one command adds several entries as that many commands would, and where the stream's settings refuse
// some, the others are there under consecutive IDs.
func TestStreamAddSeveral(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		ms := uint64(l.now.Wall)
		add := &proto.StreamAdd{Key: "s", Fields: fieldsOf("n", "1"), More: [][][]byte{fieldsOf("n", "2"), fieldsOf("n", "a long one"), fieldsOf("n", "4")}}
		limit := func(n int64) { l.do(&proto.TopicSet{Topic: "s", Settings: &proto.TopicSettings{MessageBytesMax: n}}) }
		r := l.do(add)
		if r.Code != errs.OK || r.Codes != nil || r.Published.Count != 4 || r.Published.Stream != sid(ms, 0) {
			t.Errorf("four: %+v", r)
		}
		again()
		limit(10)
		r = l.do(add)
		if r.Code != errs.OK || r.Published.Count != 3 || r.Published.Stream != sid(ms, 4) ||
			!slices.Equal(r.Codes, []errs.Code{errs.OK, errs.OK, errs.MessageTooLarge, errs.OK}) {
			t.Errorf("three of four: %+v", r)
		}
		again()
		limit(1)
		r = l.do(add)
		if r.Code != errs.MessageTooLarge || r.Published.Count != 0 {
			t.Errorf("none of four: %+v", r)
		}
		want(t, "all", l.all("s"), fmt.Sprintf("%[1]d-0[n 1] %[1]d-1[n 2] %[1]d-2[n a long one] %[1]d-3[n 4] %[1]d-4[n 1] %[1]d-5[n 2] %[1]d-6[n 4]", ms))
	})
}
