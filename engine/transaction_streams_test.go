package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func TestStreamChangesLargerThanAnEntry(t *testing.T) {
	l := openLevel5Log(t)
	const n = 6000
	value := func(i int) string { return fmt.Sprint(i, strings.Repeat("v", 900+i%200)) }
	id := func(i int) proto.StreamID { return proto.StreamID{Ms: uint64(i + 1)} }
	keys := []string{"a", "b"}
	x := &proto.Exec{Ops: []proto.ExecOp{{Command: &proto.StreamGroup{Op: proto.GroupCreate, Key: "a", Group: "g", Create: true}}}}
	for i := range n {
		x.Ops = append(x.Ops, proto.ExecOp{Command: &proto.StreamAdd{Key: keys[i%2], By: proto.AddExplicit, ID: id(i), Fields: fieldsOf("f", value(i))}})
	}
	read := &proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 1000, Streams: []proto.StreamPosition{{Key: "a", New: true}}}
	x.Ops = append(x.Ops, proto.ExecOp{Command: read}, proto.ExecOp{Command: callOf("set done 1")})

	l.apply(&proto.StreamGroup{Op: proto.GroupCreate, Key: "c", Group: "g", Create: true})
	txn := l.e.BeginTransaction(l.now)
	l.add(txn, x)
	l.stage(txn)
	commit, outcomes, err := txn.Commands()
	txn.Close()
	if err != nil || len(commit) > 1024 {
		t.Fatalf("a commit of %d bytes: %v", len(commit), err)
	}
	l.checkpoint()
	l.restart()
	l.calls(0, "exists a b done -> 0")
	add := func(key, v string) []byte {
		return (&proto.StreamAdd{Key: key, Fields: fieldsOf("f", v)}).AppendTo(nil)
	}
	index, busy := l.next(), false
	isBusy := func() bool { before := l.e.BusyMarks(); return l.e.BusyMarks() > before }
	l.e.shard.BeforeStore = func() error { busy = isBusy(); return nil }
	l.propose([][]byte{add("c", "before"), commit, add("c", "after"), add("b", "after")}, l.number, outcomes...)
	l.calls(0, "exists a b done -> 3")
	want(t, "timeouts are suspended during the commit alone", busy && !isBusy(), true)

	entries := func(key string, from proto.StreamID, count uint64) []proto.StreamEntry {
		q := &proto.StreamQuery{Start: from, End: proto.StreamIDMax, Count: count}
		return l.ask(proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: q}).Reads[0].Entries
	}
	check := func(removed func(i int) bool) {
		t.Helper()
		topics := l.e.shard.Topics
		for i := 0; i < n; i += 7 {
			b, at, err := topics.ByID(topics.ByName[keys[i%2]], proto.MessageID{Index: index, Pos: uint32(1 + i), Kind: proto.KindPlain})
			if err != nil || (b == nil) != removed(i) {
				t.Fatalf("message %d: found %v, %v", i, b != nil, err)
			}
			if b != nil && (b.Bytes > limits.EntryBytesTarget || b.StreamOf(at) != id(i) || string(entries(keys[i%2], id(i), 1)[0].Fields[1]) != value(i)) {
				t.Fatalf("message %d is %v in a block of %d bytes, or has another value", i, b.StreamOf(at), b.Bytes)
			}
		}
		beside := append(entries("c", proto.StreamID{}, 0), entries("b", id(n), 0)...)
		for i, v := range []string{"before", "after", "after"} {
			want(t, "an entry beside the commit", string(beside[i].Fields[1]), v)
		}
	}
	check(func(int) bool { return false })
	want(t, "the next delivery", l.do(read).Stream.Reads[0].Entries[0].ID, id(2000))
	l.restart()

	del := &proto.StreamDelete{Key: "b"}
	for i := 1001; i < 4000; i += 2 {
		del.IDs = append(del.IDs, id(i))
	}
	l.apply(del, &proto.StreamTrim{Key: "a", Trim: proto.Trim{By: proto.TrimMinID, MinID: id(4000)}})
	l.checkpoint()
	l.checkpoint()
	l.restart()
	check(func(i int) bool { return i < 4000 && (i%2 == 0 || i > 1000) })
}

// Wall time and cluster time are rounded separately, so their difference varies between entries.
func TestCopyHasTheSameDeliveryTimes(t *testing.T) {
	l := openLevel5Log(t)
	l.apply(&proto.StreamAdd{Key: "a", Fields: fieldsOf("f", "v")}, &proto.StreamGroup{Op: proto.GroupCreate, Key: "a", Group: "g"},
		&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "a", New: true}}})
	delivered := l.now.Wall
	l.now.Wall++
	l.transact(&proto.KeyCopy{From: "a", To: "b"})
	for _, key := range []string{"a", "b"} {
		info := l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: key, Stream: &proto.StreamQuery{Full: true}}).Info
		want(t, "the delivery time in "+key, info.Groups[0].Entries[0].DeliveredAt, delivered)
	}
}

func TestRepeatedPartRenewsAnUpload(t *testing.T) {
	for code, l := range map[errs.Code]*leaderLog{errs.UploadNotFound: openLeaderLog(t), errs.OK: openLevel5Log(t)} {
		part := &proto.UploadPart{Upload: l.do(&proto.UploadOpen{}).Upload, Data: []byte{0}}
		for range 2 {
			l.apply(part)
			l.pass(limits.UploadIdleMax * 2 / 3)
		}
		want(t, "the upload after its first deadline", l.apply(part)[0].Code, code)
	}
}

// A publish in the commit's entry makes the group index the block before it is split.
func TestKeyedGroupDeliversABlockThatWasSplitAfterIndexing(t *testing.T) {
	l := openLevel5Log(t)
	l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{Fair: true}})
	const n = 20
	x := new(proto.Exec)
	for range n {
		x.Ops = append(x.Ops, proto.ExecOp{Command: &proto.StreamAdd{Key: "t", Fields: fieldsOf("f", strings.Repeat("v", 300<<10))}})
	}
	txn := l.e.BeginTransaction(l.now)
	l.add(txn, x)
	l.stage(txn)
	commit, outcomes, err := txn.Commands()
	txn.Close()
	if err != nil {
		t.Fatal(err)
	}
	publish := &proto.Publish{Topic: "t", Messages: []proto.NewMessage{keyedMessage(proto.HeaderKey, "k")}}
	l.propose([][]byte{commit, publish.AppendTo(nil)}, l.number, outcomes...)
	for off := range uint64(n + 1) {
		ds := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries
		if err := l.e.Load(ds); err != nil || len(ds) != 1 {
			t.Fatalf("receive %d: %d messages, %v", off, len(ds), err)
		}
	}
}
