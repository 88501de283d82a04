package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// TestStreamTokens: a repeated token answers the first entry's ID and adds nothing.
func TestStreamTokens(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		add := func(token, v string) proto.Result {
			return l.do(&proto.StreamAdd{Key: "s", Token: token, Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 2}, Fields: fieldsOf("v", v)})
		}
		first := add("p 1", "a").Published.Stream
		again()
		l.pass(time.Second)
		r := add("p 1", "b")
		want(t, "the first one's ID", r.Published.Stream, first)
		want(t, "kind", r.Published.Kinds[0], proto.KindDuplicate)
		want(t, "other token", add("p 2", "c").Published.Stream != first, true)
		again()
		want(t, "all", l.all("s"), fmt.Sprintf("%s[v a] %s[v c]", refID(first), refID(proto.StreamID{Ms: uint64(l.now.Wall)})))
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{first}})
		want(t, "with an ID of one's own", l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(1, 1), Token: "x", Fields: fieldsOf()}).Code, errs.BadRequest)
	})
}

// TestStreamDelay: a delayed entry gets its ID when it becomes visible.
func TestStreamDelay(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		r := l.do(&proto.StreamAdd{Key: "s", Delay: 10 * time.Second, Fields: fieldsOf("v", "late")})
		want(t, "kind", r.Published.Kinds[0], proto.KindDelayed)
		l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("v", "soon")})
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		again()
		soon := refID(proto.StreamID{Ms: uint64(l.now.Wall)})
		want(t, "before", l.readGroup("s", "g", "c", 0), "s: "+soon+"[v soon]")
		l.pass(10 * time.Second)
		again()
		late := refID(proto.StreamID{Ms: uint64(l.now.Wall)})
		want(t, "after", l.readGroup("s", "g", "c", 0), "s: "+late+"[v late]")
		want(t, "all", l.all("s"), soon+"[v soon] "+late+"[v late]")
		want(t, "added", l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}).Info.EntriesAdded, 2)
	})
}

// TestStreamVisibility: a group with a time-out for pending entries gives them again, behind new ones, and parks
// them after the last delivery.
func TestStreamVisibility(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.add("s", sid(1, 0), "v", "1")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		want(t, "settings", l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{Visibility: 30 * time.Second, MaxDeliveries: 2, Park: settings.On}}).Code, errs.OK)
		want(t, "first", l.readGroup("s", "g", "a", 0), "s: 1-0[v 1]")
		again()
		l.pass(29 * time.Second)
		want(t, "pending", l.readGroup("s", "g", "b", 0), "nil")
		l.add("s", sid(2, 0), "v", "2")
		l.pass(time.Second)
		again()
		want(t, "due, behind the new one", l.readGroup("s", "g", "b", 0), "s: 2-0[v 2] 1-0[v 1]")
		want(t, "pending", l.pendings("s", "g"), "1-0 b 0 2; 2-0 b 0 1")
		l.pass(30 * time.Second)
		want(t, "given up", l.pendings("s", "g"), "2-0 b 30000 1")
		again()
		want(t, "the other one", l.readGroup("s", "g", "a", 0), "s: 2-0[v 2]")
		p := l.ask(proto.Query{Kind: proto.QueryPending, Topic: "s", Group: "g"}).Pending
		want(t, "summary", fmt.Sprint(p.Total, len(p.Consumers)), "1 1")
	})
}

// TestStreamNewer: XDELEX, XACKDEL, XNACK and XREADGROUP CLAIM.
func TestStreamNewer(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		for i := range uint64(6) {
			l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "h"})
		l.readGroup("s", "g", "a", 4)
		l.readGroup("s", "h", "a", 2)
		again()
		statuses := func(c proto.Command) string { return fmt.Sprint(l.do(c).Stream.Statuses) }
		want(t, "XACKDEL ACKED", statuses(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(1, 0), sid(6, 0), sid(9, 0)}, Delete: true, Refs: proto.Acked}), "[2 -1 -1]")
		want(t, "XACKDEL ACKED of the last group", statuses(&proto.StreamAck{Key: "s", Group: "h", IDs: []proto.StreamID{sid(1, 0)}, Delete: true, Refs: proto.Acked}), "[1]")
		again()
		want(t, "XDELEX ACKED", statuses(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(2, 0), sid(1, 0)}, Each: true, Refs: proto.Acked}), "[2 -1]")
		want(t, "XDELEX DELREF", statuses(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(2, 0)}, Each: true, Refs: proto.DelRef}), "[1]")
		want(t, "XDELEX", statuses(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(3, 0)}, Each: true}), "[1]")
		want(t, "left pending", l.pendings("s", "g"), "3-0 a 0 1; 4-0 a 0 1")
		again()
		l.pass(time.Minute)
		r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "b", Count: 2, Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true, ClaimIdle: 1000})
		want(t, "CLAIM", showReads(r.Stream.Reads), "s: 4-0[v 4](60000,1) 5-0[v 5]")
		want(t, "XNACK", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackSilent, IDs: []proto.StreamID{sid(5, 0), sid(6, 0)}, RetryCount: -1}).Count, 1)
		again()
		want(t, "given back", l.readGroup("s", "g", "c", 0), "s: 6-0[v 6] 5-0[v 5]")
		want(t, "XNACK FATAL", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackFatal, IDs: []proto.StreamID{sid(6, 0)}, RetryCount: -1}).Count, 1)
		want(t, "pending", l.pendings("s", "g"), "3-0 a 60000 1; 4-0 b 0 2; 5-0 c 0 1; 6-0  -1 4294967295")
		r = l.do(&proto.StreamReadGroup{Group: "g", Consumer: "b", Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true, ClaimIdle: 1000})
		want(t, "CLAIM of what was given back", showReads(r.Stream.Reads), "s: 6-0[v 6](0,4294967295)")
	})
}

// TestStreamGivenUp: what was delivered as often as a group allows is parked by the next claim as well, and by XNACK;
// it is found, redriven and dropped by its stream ID, and the counts start anew where a client sets them back.
func TestStreamGivenUp(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		for i := range uint64(4) {
			l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{Park: settings.On, MaxDeliveries: 9}})
		l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 2}, Only: proto.OnlyMaxDeliveries})
		parked := func() string {
			t.Helper()
			a := l.ask(proto.Query{Kind: proto.QueryStreamParked, Topic: "s", Group: "g", Stream: &proto.StreamQuery{Count: 10}})
			s := ""
			for _, p := range a.Parked {
				s += fmt.Sprintf("%s %d %d;", showEntries([]proto.StreamEntry{{ID: p.Entry.ID, Fields: p.Entry.Fields}}), p.Entry.Count, p.Entry.Idle)
			}
			return s
		}
		claim := func() string {
			return showEntries(l.do(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "b", Count: 10}).Stream.Entries)
		}
		l.readGroup("s", "g", "a", 0)
		want(t, "second delivery", claim(), "1-0[v 1] 2-0[v 2] 3-0[v 3] 4-0[v 4]")
		again()
		l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(4, 0)}})
		want(t, "XNACK", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackFail, IDs: []proto.StreamID{sid(2, 0)}, RetryCount: -1}).Count, 1)
		want(t, "parked by XNACK", parked(), "2-0[v 2] 2 0;")
		want(t, "third", claim(), "")
		want(t, "pending", l.pendings("s", "g"), "")
		again()
		l.pass(time.Second)
		want(t, "parked", parked(), "1-0[v 1] 2 1000;2-0[v 2] 2 1000;3-0[v 3] 2 1000;")
		again()
		redrive := func(op proto.ParkedOp, ids ...proto.StreamID) int64 {
			return l.do(&proto.Parked{Topic: "s", Group: "g", Op: op, Max: 10, Filter: proto.ParkedFilter{Streams: ids}}).Count
		}
		want(t, "redriven", redrive(proto.Redrive, sid(3, 0), sid(4, 0), sid(3, 0)), 1)
		want(t, "dropped", redrive(proto.Drop, sid(1, 0)), 1)
		again()
		want(t, "left", parked(), "2-0[v 2] 2 1000;")
		want(t, "given again", l.readGroup("s", "g", "a", 0), "s: 3-0[v 3]")
		// A count that is set back does not make the deliveries before the redrive count backwards.
		l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "a", IDs: []proto.StreamID{sid(3, 0)}, Idle: -1, Time: -1, RetryCount: 0})
		again()
		want(t, "claimed twice more", claim()+claim()+claim(), "3-0[v 3]3-0[v 3]")
		want(t, "and parked", parked(), "2-0[v 2] 2 1000;3-0[v 3] 2 0;")
		want(t, "pause alone", l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{Paused: true}, Only: proto.OnlyPaused}).Code, errs.OK)
		l.add("s", sid(9, 0), "v", "9")
		want(t, "paused", l.readGroup("s", "g", "a", 0), "nil")
	})
}

// TestStreamRetention: a topic's retention holds for entries that XADD gave none.
func TestStreamRetention(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.add("s", sid(1, 0), "v", "1")
		l.do(&proto.TopicSet{Topic: "s", Settings: &proto.TopicSettings{RetentionDefault: time.Minute}, Only: proto.OnlyRetentionDefault})
		l.add("s", sid(2, 0), "v", "2")
		l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(3, 0), Retention: time.Hour, Fields: fieldsOf("v", "3")})
		again()
		l.pass(time.Minute)
		again()
		want(t, "after a minute", l.all("s"), "1-0[v 1] 3-0[v 3]")
		want(t, "too long a default", l.do(&proto.TopicSet{Topic: "s", Settings: &proto.TopicSettings{RetentionMax: time.Second}, Only: proto.OnlyRetentionMax}).Code, errs.BadRequest)
	})
}

// TestStreamTrimRefs: DELREF takes what is trimmed out of the pending lists, ACKED leaves what a group still needs.
func TestStreamTrimRefs(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		fill := func() {
			l.do(&proto.KeyDelete{Keys: []string{"s"}})
			for i := range uint64(6) {
				l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
			}
			l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
			l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "h"})
			l.readGroup("s", "g", "a", 5)
			l.readGroup("s", "h", "a", 4)
			l.do(&proto.StreamAck{Key: "s", Group: "h", IDs: []proto.StreamID{sid(1, 0), sid(2, 0), sid(3, 0), sid(4, 0)}})
			l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(2, 0), sid(4, 0), sid(5, 0)}})
			again()
		}
		trim := func(refs proto.RefPolicy, keep uint64) int64 {
			return l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: keep, Refs: refs}}).Count
		}
		fill()
		want(t, "KEEPREF", trim(proto.KeepRef, 2), 4)
		want(t, "pending", l.pendings("s", "g"), "1-0 a 0 1; 3-0 a 0 1")
		fill()
		want(t, "DELREF", trim(proto.DelRef, 4), 2)
		want(t, "pending", l.pendings("s", "g"), "3-0 a 0 1")
		again()
		fill()
		// 1 and 3 are pending in g, 5 and 6 were not given to h.
		want(t, "ACKED", trim(proto.Acked, 0), 2)
		want(t, "left", l.all("s"), "1-0[v 1] 3-0[v 3] 5-0[v 5] 6-0[v 6]")
		want(t, "the greatest deleted ID", l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}).Info.MaxDeleted, proto.StreamID{})
		again()
		r := l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(7, 0), Fields: fieldsOf("v", "7"), Trim: proto.Trim{By: proto.TrimMinID, MinID: sid(4, 0), Refs: proto.DelRef}})
		want(t, "XADD", r.Code, errs.OK)
		want(t, "left", l.all("s"), "5-0[v 5] 6-0[v 6] 7-0[v 7]")
		want(t, "pending", l.pendings("s", "g"), "")
	})
}

// TestStreamReadBounds: MAXCOUNT and MAXSIZE bound a read over all its streams.
func TestStreamReadBounds(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	for _, k := range []string{"s", "t"} {
		for i := range uint64(3) {
			l.add(k, sid(i+1, 0), "v", "0123456789")
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: k, Group: "g"})
	}
	ids := func(reads []proto.StreamRead) string {
		s := ""
		for _, r := range reads {
			s += r.Key
			for _, e := range r.Entries {
				s += fmt.Sprint(e.ID.Ms)
			}
		}
		return s
	}
	read := func(total, size uint64) string {
		return ids(l.ask(proto.Query{Kind: proto.QueryStreamRead, Stream: &proto.StreamQuery{Total: total, Size: size, Streams: []proto.StreamPosition{{Key: "s"}, {Key: "t"}}}}).Reads)
	}
	group := func(total, size uint64) string {
		r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Total: total, Size: size, Streams: []proto.StreamPosition{{Key: "s", New: true}, {Key: "t", New: true}}})
		return ids(r.Stream.Reads)
	}
	want(t, "all", read(0, 0), "s123t123")
	want(t, "four", read(4, 0), "s123t1")
	want(t, "three", read(3, 0), "s123t")
	want(t, "one whatever its size", read(0, 1), "s1t")
	want(t, "two by group", group(2, 0), "s12")
	want(t, "two more", group(2, 0), "s3t1")
	want(t, "one by size", group(0, 1), "t2")
	h := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Total: 4, Streams: []proto.StreamPosition{{Key: "s"}, {Key: "t"}}})
	want(t, "history", ids(h.Stream.Reads), "s123t1")
}

// TestStreamGoneBeforeLoad: entries whose rows a checkpoint removes between a read and its reply are left out of it, but
// for a consumer's own pending ones.
func TestStreamGoneBeforeLoad(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer l.close()
	for i := range uint64(2) {
		l.add("s", sid(i+1, 0), "v", "x")
	}
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	at := func(new bool) *proto.StreamReadGroup {
		return &proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 2, Streams: []proto.StreamPosition{{Key: "s", New: new}}}
	}
	fresh := l.apply(at(true))[0]
	claimed := l.apply(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "c", Count: 10})[0]
	own := l.apply(at(false))[0]
	l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(1, 0)}})
	l.checkpoint()
	for _, r := range []*proto.Result{&fresh, &claimed, &own} {
		if err := l.e.LoadResult(r); err != nil {
			t.Fatal(err)
		}
	}
	want(t, ">", showReads(fresh.Stream.Reads), "s: 2-0[v x]")
	want(t, "XAUTOCLAIM", showEntries(claimed.Stream.Entries), "2-0[v x]")
	want(t, "history", showReads(own.Stream.Reads), "s: 1-0! 2-0[v x]")
}

// TestStreamGoneInTheSameEntry: a read has what was there at its place, even if the same log entry brought it and drops the
// stream behind it, as a pipeline does that ends with RENAME or DEL.
func TestStreamGoneInTheSameEntry(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.add("s", sid(1, 0), "v", "x")
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	read := &proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 9, Streams: []proto.StreamPosition{{Key: "s", New: true}}}
	add := func(id proto.StreamID, value string) proto.Command {
		return &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: id, Fields: fieldsOf("v", value)}
	}
	rs := l.apply(add(sid(2, 0), "y"), read, &proto.KeyDelete{Keys: []string{"s"}}, add(sid(1, 0), "z"))
	if err := l.e.LoadResult(&rs[1]); err != nil {
		t.Fatal(err)
	}
	want(t, ">", showReads(rs[1].Stream.Reads), "s: 1-0[v x] 2-0[v y]")
	l.checkpoint()
	want(t, "the new one", l.all("s"), "1-0[v z]")
}

// TestStreamPark: a blocked XREADGROUP is parked as a receive is, woken by what it waits for, and told when its group
// or key goes.
func TestStreamPark(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	c := &proto.StreamReadGroup{Group: "g", Consumer: "c", Park: true, Streams: []proto.StreamPosition{{Key: "s", New: true}}}
	probe := proto.ParkProbe(c.AppendTo(nil))
	if parked, err := l.e.Park(probe, l.now, nil); parked || err != nil {
		t.Fatalf("parked before its consumer was there: %v", err)
	}
	if r := l.do(c); !r.Parked || r.Stream != nil {
		t.Fatalf("%+v", r)
	}
	park := func() {
		t.Helper()
		n := 0
		if parked, err := l.e.Park(probe, l.now, func() { n++ }); !parked || err != nil || n != 1 {
			t.Fatalf("parked %v %d times: %v", parked, n, err)
		}
	}
	l.pass(time.Minute)
	if parked, err := l.e.Park(probe, l.now, nil); parked || err != nil {
		t.Fatalf("parked though its consumer was not seen for a minute: %v", err)
	}
	want(t, "parked", l.do(c).Parked, true)
	want(t, "idle", l.ask(proto.Query{Kind: proto.QueryStreamConsumers, Topic: "s", Group: "g"}).Info.Groups[0].Consumers[0].Idle, 0)
	woken := func() string { return fmt.Sprint(len(l.fx.Deliverable)) }
	park()
	l.add("s", sid(1, 0), "v", "1")
	want(t, "woken", woken(), "1")
	want(t, "appended", fmt.Sprint(l.fx.Appended), "[s]")
	if parked, _ := l.e.Park(probe, l.now, nil); parked {
		t.Error("parked though there is something")
	}
	want(t, "given", len(l.do(c).Stream.Reads), 1)
	park()
	l.do(&proto.Tick{})
	want(t, "not woken", woken(), "0")
	for _, gone := range []proto.Command{&proto.StreamGroup{Op: proto.GroupDestroy, Key: "s", Group: "g"}, &proto.KeyDelete{Keys: []string{"s"}}, &proto.KeyRename{From: "s", To: "t"}} {
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
		l.do(c)
		park()
		l.do(gone)
		want(t, fmt.Sprintf("woken by %T", gone), woken(), "1")
		want(t, "told", fmt.Sprint(l.do(c).Code == errs.GroupNotFound), "true")
	}
}
