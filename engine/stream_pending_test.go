package engine

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// xclaim is XCLAIM with its defaults.
func (l *testLog) xclaim(force bool, ids ...proto.StreamID) string {
	l.t.Helper()
	r := l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: ids, Idle: -1, Time: -1, RetryCount: -1, Force: force})
	return showEntries(r.Stream.Entries)
}

// TestNackOfRoutedLease: a message that XNACK gives back is not routed any more.
func TestNackOfRoutedLease(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Publish{Topic: "s", Messages: messages(0, "m")})
		d := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries[0]
		l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Route, Receipts: []proto.Receipt{d.Receipt}})
		l.pass(2 * time.Minute)
		want(t, "XNACK", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackFail, IDs: []proto.StreamID{d.Stream}, RetryCount: -1}).Count, 1)
		again()
		want(t, "given again", len(l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries), 1)
	})
}

// TestHighestCount: a message that a Valkey client has given the highest count of deliveries is given to others all the same, and every
// node can read what a checkpoint says of it.
func TestHighestCount(t *testing.T) {
	l := openTest(t, Options{})
	defer func() { l.close() }()
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}})
	id := l.do(&proto.Publish{Topic: "q", Messages: messages(0, "m")}).Published.Stream
	receive := func() []proto.Delivery {
		return l.do(&proto.Receive{Topic: "q", Group: "g", Max: 1, Visibility: time.Second}).Deliveries
	}
	receive()
	l.pass(time.Second)
	want(t, "redriven", l.do(&proto.Parked{Topic: "q", Group: "g", Op: proto.Redrive, Max: 1}).Count, 1)
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Settings: &proto.GroupSettings{}})
	want(t, "XNACK", l.do(&proto.StreamNack{Key: "q", Group: "g", Mode: proto.NackFatal, IDs: []proto.StreamID{id}, RetryCount: -1}).Count, 1)
	want(t, "count", receive()[0].Count, math.MaxUint32)
	before := l.fullHash()
	l.checkpoint()
	l.close()
	l.open()
	want(t, "hash", l.fullHash(), before)
}

// TestParkedOfDeletedConsumer: a consumer may go whose last message the group has parked meanwhile. The node starts again.
func TestParkedOfDeletedConsumer(t *testing.T) {
	l := openTest(t, Options{})
	defer func() { l.close() }()
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, Visibility: time.Second}})
	l.do(&proto.Publish{Topic: "q", Messages: messages(time.Hour, "m")})
	l.readGroup("q", "g", "c", 1)
	l.checkpoint()
	l.pass(2 * time.Second)
	want(t, "given again", len(l.do(&proto.Receive{Topic: "q", Group: "g", Max: 1, Visibility: time.Second}).Deliveries), 0)
	l.group(&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "q", Group: "g", Consumer: "c"})
	l.checkpoint()
	l.close()
	l.open()
	want(t, "parked", group.Of(l.e.shard.Topics.ByName["q"]).ByName["g"].Unacked.DeadLetters(), 1)
}

// TestForcedClaimParks: what XCLAIM makes pending and the group gives up at once was parked now, whatever idle time was asked for.
func TestForcedClaimParks(t *testing.T) {
	l := openTest(t, Options{})
	defer func() { l.close() }()
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}})
	id := l.do(&proto.Publish{Topic: "q", Messages: messages(time.Hour, "m")}).Published.Stream
	l.do(&proto.StreamClaim{Key: "q", Group: "g", Consumer: "c", IDs: []proto.StreamID{id}, MinIdle: math.MaxInt64, Idle: -1, Time: -1, RetryCount: -1, Force: true})
	parked := func() string {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryParked, Topic: "q", Group: "g"})
		if err != nil || len(a.Parked) != 1 {
			t.Fatal(a, err)
		}
		return fmt.Sprint(a.Parked[0].ParkedAt-testStart.Wall, a.Parked[0].Delivery.ExpiresAt-testStart.Wall)
	}
	want(t, "parked", parked(), "0 3600000")
	l.checkpoint()
	l.close()
	l.open()
	want(t, "parked", parked(), "0 3600000")
}

// TestRemovedWhileKept: a group has parked messages for longer than they live. What is removed of them is in nobody's way.
func TestRemovedWhileKept(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 48 * time.Hour}})
		p := l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour, "a", "b", "c")}).Published
		ds := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 3, Visibility: time.Minute}).Deliveries
		l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Release, Receipts: []proto.Receipt{ds[0].Receipt, ds[1].Receipt, ds[2].Receipt}})
		want(t, "XDEL", l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{ds[0].Stream}}).Count, 1)
		again()
		l.pass(2 * time.Hour)
		l.do(&proto.Tick{})
		again()
		redrive := func(i int) int64 {
			return l.do(&proto.Parked{Topic: "s", Group: "g", Op: proto.Redrive, Max: 1, Filter: proto.ParkedFilter{IDs: []proto.MessageID{p.ID(i)}}}).Count
		}
		want(t, "redriven", redrive(1), 1)
		want(t, "XCLAIM", l.xclaim(false, ds[1].Stream), fmt.Sprintf("%d-%d[body b content-type text/plain]", ds[1].Stream.Ms, ds[1].Stream.Seq))
		want(t, "redriven", redrive(2), 1)
		rc := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Hour}).Deliveries[0].Receipt
		route := func() errs.Code {
			return l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Route, Receipts: []proto.Receipt{rc}}).Codes[0]
		}
		want(t, "routed", route(), errs.OK)
		l.do(&proto.Publish{Topic: "s", Messages: messages(0, "d", "e")})
		want(t, "XTRIM", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}}).Count, 1)
		again()
		want(t, "by ID", l.do(&proto.ReceiveID{Topic: "s", Group: "g", ID: p.ID(2), Visibility: time.Minute}).Code, errs.MessageNotFound)
		want(t, "routed", route(), errs.OK)
		want(t, "by ID", l.do(&proto.ReceiveID{Topic: "s", Group: "g", ID: p.ID(2), Visibility: time.Minute}).Code, errs.MessageNotFound)
		want(t, "redriven", redrive(0), 0)
	})
}

// TestRedriveLooksAtWhatItNames: a parked message that has expired is found by its ID without a look at the others, which may be many.
func TestRedriveLooksAtWhatItNames(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 48 * time.Hour}})
	p := l.do(&proto.Publish{Topic: "q", Messages: messages(time.Hour, "a", "b", "c")}).Published
	l.do(&proto.Receive{Topic: "q", Group: "g", Max: 3, Visibility: time.Minute})
	l.pass(2 * time.Hour)
	l.do(&proto.Tick{})
	l.checkpoint()
	l.close()
	l.open()
	want(t, "blocks", rowCount(t, l.e, store.RowBlock), 0)
	for i := range uint64(2) { // whoever reads these finds the store damaged
		if err := l.e.shard.Store.DB.Delete(l.e.shard.Store.Key(store.RowKept, l.e.shard.Topics.ByName["q"].Inc, i), pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	want(t, "redriven", l.do(&proto.Parked{Topic: "q", Group: "g", Op: proto.Redrive, Max: 1, Filter: proto.ParkedFilter{IDs: []proto.MessageID{p.ID(2)}}}).Count, 1)
	ds := l.do(&proto.Receive{Topic: "q", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries
	if len(ds) != 1 || string(ds[0].Body) != "c" {
		t.Errorf("given %+v", ds)
	}
}

// TestClaimOfReusedID: XSETID lets the ID of an entry that was trimmed come again. What is pending under it is the old one.
func TestClaimOfReusedID(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.add("s", sid(5, 0), "a", "1")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		want(t, "read", l.readGroup("s", "g", "c", 0), "s: 5-0[a 1]")
		l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}})
		want(t, "XSETID", l.do(&proto.StreamSetID{Key: "s", ID: sid(4, 0), EntriesAdded: -1}).Code, errs.OK)
		l.add("s", sid(5, 0), "a", "2")
		again()
		want(t, "XCLAIM", l.xclaim(false, sid(5, 0)), "")
		want(t, "pending", l.pendings("s", "g"), "")
		want(t, "XCLAIM FORCE", l.xclaim(true, sid(5, 0)), "5-0[a 2]")
	})
}

// TestClaimPassesOver: XREADGROUP CLAIM does not look again at what was given too lately, until that changes.
func TestClaimPassesOver(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	for i := range uint64(3) {
		l.add("s", sid(i+1, 0), "v", "1")
	}
	l.readGroup("s", "g", "c", 0)
	claim := func() string {
		r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "d", Count: 10, Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true, ClaimIdle: 60_000})
		if r.Stream == nil {
			return ""
		}
		return showReads(r.Stream.Reads)
	}
	want(t, "claimed at once", claim(), "")
	l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: []proto.StreamID{sid(2, 0)}, Idle: 70_000, Time: -1, RetryCount: -1, JustID: true})
	want(t, "claimed when idle", claim(), "s: 2-0[v 1](70000,1)")
	l.pass(time.Minute)
	want(t, "claimed later", claim(), "s: 1-0[v 1](60000,1) 2-0[v 1](60000,2) 3-0[v 1](60000,1)")
}

// TestAcknowledgedTakesNoMemory: entries that expire are forgotten once they are acknowledged, the others when they expire.
func TestAcknowledgedTakesNoMemory(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	g := group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"]
	for range 100 {
		l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour, "1", "2", "3", "4", "5", "6", "7", "8", "9", "10")})
		var ids []proto.StreamID
		for _, s := range l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}}).Stream.Reads[0].Entries {
			ids = append(ids, s.ID)
		}
		want(t, "XACK", l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: ids[1:]}).Count, 9)
		if g.Unacked.Timers() > 2*g.Unacked.Len()+75 {
			t.Fatalf("%d items for %d entries", g.Unacked.Timers(), g.Unacked.Len())
		}
	}
	want(t, "pending", g.Unacked.Len(), 100)
	l.pass(2 * time.Hour)
	l.do(&proto.Tick{})
	want(t, "pending", l.pendings("s", "g"), "")
}

// TestMarksTakeNoMemory: what is noted of messages that were removed one by one ends with those before them that expired, also in a
// topic that drops what is acknowledged while groups keep what they park.
func TestMarksTakeNoMemory(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.TopicSet{Topic: "q", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true}})
	l.do(&proto.GroupSet{Topic: "q", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: time.Hour}})
	l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("a", "b"), Retention: time.Minute})
	l.do(&proto.Publish{Topic: "q", Messages: messages(time.Minute, "parked")})
	l.do(&proto.Receive{Topic: "q", Group: "g", Max: 1, Visibility: time.Second})
	l.pass(time.Minute)
	body := make([]string, 1000)
	for round := range 12 {
		add := &proto.StreamAdd{Key: "s", Fields: fieldsOf("a", "b"), Retention: time.Minute}
		for range 999 {
			add.More = append(add.More, fieldsOf("a", "b"))
		}
		remove := &proto.StreamDelete{Key: "s"}
		for id := l.do(add).Published.Stream; len(remove.IDs) < 1000; id = proto.NextID(id) {
			remove.IDs = append(remove.IDs, id)
		}
		want(t, "XDEL", l.do(remove).Count, 1000)
		l.do(&proto.Publish{Topic: "q", Messages: messages(time.Minute, body...)})
		ack := &proto.Settle{Topic: "q", Group: "g", Op: proto.Acknowledge}
		for _, d := range l.do(&proto.Receive{Topic: "q", Group: "g", Max: 1000, Visibility: time.Second}).Deliveries {
			ack.Receipts = append(ack.Receipts, d.Receipt)
		}
		l.do(ack)
		if round == 5 {
			want(t, "parked", len(group.Of(l.e.shard.Topics.ByName["q"]).ByName["g"].Unacked.Retained()), 1)
			l.pass(time.Hour)
		}
		l.pass(time.Minute)
	}
	if s, q := len(l.e.shard.Topics.ByName["s"].Marks), len(l.e.shard.Topics.ByName["q"].Marks); s > 2 || q > 2 {
		t.Errorf("%d and %d chunks of marks for messages that expired", s, q)
	}
}

func TestLookupInsideABlockDoesNotReadAhead(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	for range topic.ReadAhead {
		l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour, "a", "b")})
	}
	l.checkpoint()
	ts := l.e.shard.Topics
	for off, headers := range []int{topic.ReadAhead, 1} {
		ts.Headers.Reset(1 << 20)
		if _, _, err := ts.BlockAt(ts.ByName["s"], nil, uint64(off)); err != nil {
			t.Fatal(err)
		}
		want(t, "headers read", len(ts.Headers.M), headers)
	}
}

// TestReadLooksAtWhatItGives: a read of a group does not look at the whole stream, also where entries do not expire in order.
func TestReadLooksAtWhatItGives(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	for i := range 10 * topic.ReadAhead {
		l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour-time.Duration(i)*time.Second, "m")})
	}
	read := func() int {
		return len(l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 2, Streams: []proto.StreamPosition{{Key: "s", New: true}}}).Stream.Reads[0].Entries)
	}
	want(t, "read", read(), 2)
	l.checkpoint()
	l.close()
	l.open()
	want(t, "read", read(), 2)
	if n := len(l.e.shard.Topics.Headers.M); n > 3*topic.ReadAhead {
		t.Errorf("%d of %d blocks were looked at for two entries", n, 10*topic.ReadAhead)
	}
	want(t, "entries read", group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"].Stream.EntriesRead(), 4)
}

// TestDeadlinesTakeNoMemory: only the last deadline of a key, and the last due time of a delayed message, are kept.
func TestDeadlinesTakeNoMemory(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.StringSet{Key: "other", Value: []byte("v"), By: proto.Deadline{Set: true, Ms: 60_000}})
	l.add("s", sid(1, 0), "a", "b")
	p := l.do(&proto.Publish{Topic: "d", Messages: []proto.NewMessage{{Delay: time.Minute, Retention: 48 * time.Hour, Body: []byte("a")}, {Delay: time.Hour, Retention: 48 * time.Hour, Body: []byte("b")}}}).Published
	first, id := p.ID(0), p.ID(1)
	l.do(&proto.Delayed{Topic: "d", ID: first, Delay: 2 * time.Minute})
	for i := range 1000 {
		want(t, "EXPIRE", l.do(&proto.KeyExpire{Key: "s", By: proto.Deadline{Set: true, Ms: 3_600_000 + int64(i)}}).Count, 1)
		want(t, "moved", l.do(&proto.Delayed{Topic: "d", ID: id, Delay: time.Hour + time.Duration(i)*time.Millisecond}).Code, errs.OK)
	}
	if n, m := len(l.e.shard.Keyspace.Expiries), len(l.e.shard.Delays.Moved); n > 70 || m > 70 {
		t.Errorf("%d and %d items for two keys and two messages", n, m)
	}
	received := func() int {
		return len(l.do(&proto.Receive{Topic: "d", Group: "g", Max: 10, Visibility: 24 * time.Hour}).Deliveries)
	}
	keys := func() int { return l.e.Keyspace().Keys }
	l.pass(time.Hour)
	want(t, "received", received(), 1)
	want(t, "keys", keys(), 2)
	l.pass(time.Second)
	want(t, "received", received(), 1)
	want(t, "keys", keys(), 1)
}

// TestReadBehindRemovedOnes: passing over what was acknowledged by its ID packs the set, in which the entry that is read has a place.
func TestReadBehindRemovedOnes(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	const n = 100
	var all []proto.NewMessage
	for range n {
		all = append(all, messages(0, "m")...)
	}
	p := l.do(&proto.Publish{Topic: "s", Messages: all}).Published
	var ids []proto.StreamID
	for i := range n {
		d := l.do(&proto.ReceiveID{Topic: "s", Group: "g", ID: p.ID(i), Visibility: time.Minute}).Deliveries[0]
		if i < n-1 {
			l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}})
		}
		ids = append(ids, d.Stream)
	}
	l.do(&proto.StreamDelete{Key: "s", IDs: ids[:n-1]})
	l.pass(2 * time.Minute)
	r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}, Count: 10})
	want(t, "read", len(r.Stream.Reads[0].Entries), 1)
	want(t, "pending", l.pendings("s", "g"), fmt.Sprintf("%d-%d c 0 1", ids[n-1].Ms, ids[n-1].Seq))
}

// TestStreamParkSettings: the default deployment of a group, and its bound on concurrency, are not for XREADGROUP.
func TestStreamParkSettings(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{Deployment: "x", MaxConcurrency: 1}})
	c := &proto.StreamReadGroup{Group: "g", Consumer: "c", Park: true, Streams: []proto.StreamPosition{{Key: "s", New: true}}}
	probe := proto.ParkProbe(c.AppendTo(nil))
	want(t, "parked", l.do(c).Parked, true)
	for i := range uint64(2) {
		if parked, err := l.e.Park(probe, l.now, func() {}); !parked || err != nil {
			t.Fatalf("parked %v: %v", parked, err)
		}
		l.add("s", sid(i+1, 0), "v", "1")
		want(t, "woken", slices.Contains(l.fx.Deliverable, proto.GroupRef{Topic: "s", Group: "g"}), true)
		if parked, err := l.e.Park(probe, l.now, nil); parked || err != nil {
			t.Fatalf("parked %v though there is something: %v", parked, err)
		}
		want(t, "given", len(l.do(c).Stream.Reads), 1)
	}
}

// TestKeptCopies: checkpoints copy a dead letter once its message has expired, and drop a copy however its message or the last group that has
// parked it goes. Those that stay cost the next checkpoint nothing.
func TestKeptCopies(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		const n = 3000
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		for _, group := range []string{"g", "h"} {
			l.do(&proto.GroupSet{Topic: "s", Group: group, Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 24 * time.Hour}})
		}
		for range n / 1000 {
			l.do(&proto.Publish{Topic: "s", Messages: messages(time.Hour, make([]string, 1000)...)})
			l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1000, Visibility: time.Second})
		}
		l.do(&proto.Receive{Topic: "s", Group: "h", Max: 10, Visibility: time.Second})
		copies := func(what string, most int) {
			t.Helper()
			l.do(&proto.Tick{})
			l.checkpoint()
			again()
			want(t, what, rowCount(t, l.e, store.RowKept), most)
		}
		l.pass(time.Minute)
		copies("parked", 0)
		l.pass(2 * time.Hour)
		copies("expired", n)
		copies("expired", n)
		allocated := testing.AllocsPerRun(10, func() {
			batch := l.e.shard.Store.DB.NewBatch()
			defer func() { _ = batch.Close() }()
			if _, err := checkpoint.GatherCopies(l.e.shard.Groups, batch); err != nil {
				t.Fatal(err)
			}
		})
		if allocated > 10 {
			t.Errorf("a look at nothing new takes %v allocations", allocated)
		}
		l.do(&proto.Parked{Topic: "s", Group: "g", Op: proto.Drop, Max: 20})
		copies("dropped by one group of two", n-10)
		l.do(&proto.GroupDelete{Topic: "s", Group: "h"})
		copies("the other group is gone", n-20)
		l.do(&proto.Publish{Topic: "s", Messages: messages(0, "last")})
		l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}})
		copies("trimmed", 0)
	})
}

// TestStagedWithoutRetention: delayed messages that never expire leave the disk when the last one of their entry was removed or
// cancelled.
func TestStagedWithoutRetention(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		delayed := func(delays ...time.Duration) proto.Published {
			p := &proto.Publish{Topic: "s"}
			for _, d := range delays {
				p.Messages = append(p.Messages, proto.NewMessage{Delay: d, Body: []byte("m")})
			}
			return l.do(p).Published
		}
		rows := func() string {
			t.Helper()
			again()
			l.checkpoint()
			n := make([]int, 3)
			for i, kind := range []byte{store.RowStaged, store.RowStagedIndex, store.RowDelayedOffsets} {
				if err := l.e.shard.Store.Scan(kind, func(_, _ []byte) error { n[i]++; return nil }); err != nil {
					t.Fatal(err)
				}
			}
			return fmt.Sprint(n)
		}
		trim := func() int64 { return l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}}).Count }
		cancel := func(id proto.MessageID) errs.Code { return l.do(&proto.Delayed{Topic: "s", ID: id, Cancel: true}).Code }
		first := delayed(time.Second, time.Second, time.Minute, time.Hour)
		moved := delayed(time.Second)
		want(t, "moved", l.do(&proto.Delayed{Topic: "s", ID: moved.ID(0), Delay: time.Minute}).Code, errs.OK)
		want(t, "staged", rows(), "[2 2 0]")
		l.pass(time.Second)
		want(t, "trimmed", trim(), 2)
		want(t, "one waits, one was moved", rows(), "[2 2 1]")
		l.pass(time.Minute)
		l.do(&proto.Tick{})
		want(t, "not trimmed", rows(), "[2 2 3]")
		want(t, "trimmed", trim(), 2)
		want(t, "one waits", rows(), "[1 1 2]")
		want(t, "cancelled", cancel(first.ID(3)), errs.OK)
		want(t, "cancelled before its time", rows(), "[1 1 2]")
		l.pass(time.Hour)
		l.do(&proto.Tick{})
		want(t, "nothing is left", rows(), "[0 0 0]")
		last := delayed(time.Second, time.Second)
		l.pass(time.Second)
		ids := []proto.StreamID{l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Hour}).Deliveries[0].Stream}
		want(t, "XDEL", l.do(&proto.StreamDelete{Key: "s", IDs: ids}).Count, 1)
		want(t, "one of two is left", rows(), "[1 1 1]")
		want(t, "cancelled too late", cancel(last.ID(1)), errs.Conflict)
		want(t, "received", len(l.do(&proto.Receive{Topic: "s", Group: "g", Max: 2, Visibility: time.Hour}).Deliveries), 1)
	})
}

// TestPurgedDelays: what a purge takes leaves the disk with the next checkpoint, also where nothing but delayed messages was.
func TestPurgedDelays(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	for range 2 {
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: time.Hour, Body: []byte("m")}}})
		l.checkpoint()
		l.do(&proto.Purge{Topic: "t"})
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: time.Minute, Body: []byte("later")}}})
		l.checkpoint()
		n := 0
		if err := l.e.shard.Store.Scan(store.RowStaged, func(_, _ []byte) error { n++; return nil }); err != nil {
			t.Fatal(err)
		}
		want(t, "staged", n, 1)
	}
	l.do(&proto.Level{Level: feature.Max})
	l.apply(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: time.Hour, Body: []byte("m")}}}, &proto.Purge{Topic: "t"})
	l.checkpoint()
	if err := l.e.shard.Store.Scan(store.RowStaged, func(key, _ []byte) error { return fmt.Errorf("%x is left", key) }); err != nil {
		t.Error("purged by the entry that brought it:", err)
	}
	add := l.upload([][]byte{[]byte("f"), []byte("v")})
	add.Delay = time.Hour
	l.apply(add, &proto.Purge{Topic: "s"})
	l.checkpoint()
	l.pass(2 * time.Minute)
	l.do(&proto.Tick{})
	l.checkpoint()
	want(t, "parts", rowCount(t, l.e, store.RowPart), 0)
}

// TestPausedClaims: a paused group gives nothing by XREADGROUP with CLAIM either.
func TestPausedClaims(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.add("s", sid(1, 0), "v", "1")
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	l.readGroup("s", "g", "c", 0)
	for _, paused := range []bool{true, false} {
		l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{Paused: paused}})
		r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "d", Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true})
		want(t, "given nothing", r.Stream == nil, paused)
	}
}

// TestReplayLooksAtTheNext: whether there is something to read behind a cursor that was moved back shows at the first pending entry, however many
// there are.
func TestReplayLooksAtTheNext(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer func() { l.close() }()
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
	for range 10 * topic.ReadAhead {
		l.do(&proto.Publish{Topic: "s", Messages: messages(0, "m")})
	}
	l.readGroup("s", "g", "c", 0)
	l.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g"})
	l.checkpoint()
	l.close()
	l.open()
	probe := proto.ParkProbe((&proto.StreamReadGroup{Group: "g", Consumer: "c", Park: true, Streams: []proto.StreamPosition{{Key: "s", New: true}}}).AppendTo(nil))
	if parked, err := l.e.Park(probe, l.now, nil); parked || err != nil {
		t.Errorf("parked %v, %v", parked, err)
	}
	if n := len(l.e.shard.Topics.Headers.M); n > 3*topic.ReadAhead {
		t.Errorf("%d of %d blocks were looked at", n, 10*topic.ReadAhead)
	}
}

// TestNotWokenForLeases: a reader behind a cursor that was moved back is not woken for what an HTTP consumer works on: it would be given
// nothing, and woken again.
func TestNotWokenForLeases(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.add("s", sid(1, 0), "v", "1")
	want(t, "leased", len(l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries), 1)
	back := &proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g"}
	l.group(back)
	want(t, "parked", l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Park: true, Streams: []proto.StreamPosition{{Key: "s", New: true}}}).Parked, true)
	l.group(back)
	want(t, "woken", len(l.fx.Deliverable), 0)
	l.pass(time.Minute)
	l.do(&proto.Tick{})
	want(t, "woken when the lease is over", len(l.fx.Deliverable), 1)
}

// TestRoomIsAnnounced: what ends pending entries wakes receives that wait for room.
func TestRoomIsAnnounced(t *testing.T) {
	for _, end := range []proto.Command{&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "s", Group: "g", Consumer: "c"}, &proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(1, 0)}, Refs: proto.DelRef}} {
		l := openTest(t, Options{})
		l.add("s", sid(1, 0), "v", "1")
		l.add("s", sid(2, 0), "v", "2")
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		want(t, "read", l.readGroup("s", "g", "c", 1), "s: 1-0[v 1]")
		receive := &proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute, MaxConcurrency: 1, Park: true}
		want(t, "parked", l.do(receive).Parked, true)
		l.do(&proto.Tick{})
		want(t, "woken by nothing", len(l.fx.Deliverable), 0)
		l.do(end)
		want(t, fmt.Sprintf("woken by %T", end), slices.Contains(l.fx.Deliverable, proto.GroupRef{Topic: "s", Group: "g"}), true)
		want(t, "given", len(l.do(receive).Deliveries), 1)
		l.close()
	}
}

// TestFullOfWhatIsGone: consumers that acknowledge nothing go on as long as the stream loses what they have read.
func TestFullOfWhatIsGone(t *testing.T) {
	for name, trim := range map[string]proto.Trim{"trimmed": {By: proto.TrimMaxLen, MaxLen: 3}, "deleted": {}} {
		l := openTest(t, Options{})
		l.e.shard.Groups.ValkeyMax = 10
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
		for i := range uint64(30) {
			id := sid(i+1, 0)
			l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: id, Fields: fieldsOf("f", "v"), Trim: trim})
			want(t, name, l.readGroup("s", "g", "c", 1), fmt.Sprintf("s: %d-0[f v]", id.Ms))
			if trim.By == proto.TrimNone {
				l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{id}})
			}
		}
		l.close()
	}
}

// TestSweepOfDeletedTopic: a checkpoint of the time before a topic was deleted lists no headers of blocks whose payload goes with it.
func TestSweepOfDeletedTopic(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "m")})
	l.pass(2 * time.Hour)
	l.do(&proto.Tick{})
	s := l.e.shard.Store.CloneState()
	l.do(&proto.TopicDelete{Topic: "t"})
	batch := l.e.shard.Store.DB.NewBatch()
	if _, _, err := checkpoint.Sweep(l.e.shard, batch, &s, checkpoint.NewHorizon(l.e.shard.Store), nil, nil); err != nil {
		t.Fatal(err)
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	n := 0
	if err := l.e.shard.Store.Scan(store.RowBlock, func(_, _ []byte) error { n++; return nil }); err != nil {
		t.Fatal(err)
	}
	want(t, "headers", n, 0)
}

// TestScanKeepsItsList: SCAN gives all keys that are there from its beginning to its end, and does not have them sorted anew for each page because
// others come and go.
func TestScanKeepsItsList(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	set := func(name string) { l.do(&proto.StringSet{Key: name, Value: []byte("v")}) }
	all := make(map[string]bool)
	for i := range 100 {
		set(fmt.Sprint("k", i))
		all[fmt.Sprint("k", i)] = true
	}
	lists := make(map[uint64]bool)
	for _, change := range []func(){
		func() { l.do(&proto.KeyDelete{Keys: []string{"k7"}}); set("k7") },
		func() { l.do(&proto.KeyRename{From: "k50", To: "renamed"}); delete(all, "k50"); all["renamed"] = true },
		func() {},
	} {
		left := maps.Clone(all)
		for next, page := uint64(0), 0; page == 0 || next != 0; page++ {
			a := l.ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Cursor: next, Count: 5}})
			for _, k := range a.Keys {
				if all[k.Name] && !left[k.Name] {
					t.Errorf("%s came twice", k.Name)
				}
				delete(left, k.Name)
			}
			next = a.Next
			lists[l.e.shard.Keyspace.ScanVersion] = true
			set(fmt.Sprint("other", page))
			l.do(&proto.KeyDelete{Keys: []string{fmt.Sprint("other", page-1)}})
		}
		want(t, "missed", fmt.Sprint(left), "map[]")
		change()
	}
	if len(lists) > 12 {
		t.Errorf("all keys were sorted %d times for three scans", len(lists))
	}
}

// TestManyTopicsGo: the rows of topics that were deleted go in few ranges, and those of a topic among them stay.
func TestManyTopicsGo(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1})
	defer l.close()
	gone := &proto.KeyDelete{}
	for i := range 100 {
		name := fmt.Sprint("t", i)
		l.do(&proto.Publish{Topic: name, Messages: messages(0, name)})
		l.do(&proto.Receive{Topic: name, Group: "g", Max: 1, Visibility: time.Minute})
		if i != 50 {
			gone.Keys = append(gone.Keys, name)
		}
	}
	l.checkpoint()
	want(t, "deleted", l.do(gone).Count, 99)
	batch := l.e.shard.Store.DB.NewBatch()
	if err := checkpoint.EncodeDirty(l.e.shard, batch); err != nil {
		t.Fatal(err)
	}
	if n := batch.Count(); n > 99 {
		t.Errorf("%d operations for 99 topics", n)
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	want(t, "rows", fmt.Sprint(rowCount(t, l.e, store.RowBlock), rowCount(t, l.e, store.RowGroup), rowCount(t, l.e, store.RowChunk)), "1 1 1")
}

// TestUnknownIDAfterRewind: where XSETID has put the last ID back, IDs do not rise with the entries. One that is not pending is looked for
// where it might be alone, and the others are found.
func TestUnknownIDAfterRewind(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		const chunks = 3
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
		high := l.do(&proto.Publish{Topic: "s", Messages: make([]proto.NewMessage, chunks<<store.ChunkShift)}).Published.Stream
		l.readGroup("s", "g", "c", 0)
		want(t, "XTRIM", l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}}).Count, chunks<<store.ChunkShift)
		want(t, "XSETID", l.do(&proto.StreamSetID{Key: "s", ID: sid(5, 0), EntriesAdded: -1}).Code, errs.OK)
		l.add("s", sid(6, 0), "v", "low")
		l.add("s", sid(8, 0), "v", "low")
		l.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g", ID: sid(5, 0)})
		want(t, "low ones", l.readGroup("s", "g", "c", 0), "s: 6-0[v low] 8-0[v low]")
		again()
		g := group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"]
		want(t, "chunks", g.Unacked.ChunkCount(), chunks+1)
		for _, id := range []proto.StreamID{sid(4, 0), sid(7, 0), {Ms: high.Ms, Seq: 5000}, {Ms: high.Ms + 1}} {
			n := 0
			for c := range g.Unacked.Chunks() {
				if c.Covers(id) {
					n++
				}
			}
			if n > 1 {
				t.Errorf("%v is looked for in %d chunks", id, n)
			}
		}
		ack := &proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(6, 0), sid(7, 0), sid(8, 0), high, {Ms: high.Ms, Seq: 5000}, {Ms: high.Ms + 1}}}
		want(t, "XACK", l.do(ack).Count, 4)
		want(t, "XACK again", l.do(ack).Count, 0)
	})
}

// TestRoomOfWhatIsGone: DELREF of an entry that is gone wakes receives that wait for room.
func TestRoomOfWhatIsGone(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Level{Level: feature.Level2})
	l.add("s", sid(1, 0), "v", "1")
	l.add("s", sid(2, 0), "v", "2")
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	want(t, "read", l.readGroup("s", "g", "c", 1), "s: 1-0[v 1]")
	l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(1, 0)}})
	want(t, "parked", l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute, MaxConcurrency: 1, Park: true}).Parked, true)
	l.do(&proto.Tick{})
	l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(1, 0)}, Refs: proto.DelRef})
	want(t, "woken", slices.Contains(l.fx.Deliverable, proto.GroupRef{Topic: "s", Group: "g"}), true)
}

// TestPendingOfALapsedLease: the summary and the list say the same of a lease that is over, whether or not an entry has come since.
func TestPendingOfALapsedLease(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Level{Level: feature.Level2})
	l.add("s", sid(1, 0), "v", "1")
	l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Second})
	pending := func() string {
		p := l.ask(proto.Query{Kind: proto.QueryPending, Topic: "s", Group: "g"}).Pending
		return fmt.Sprint(p.Total, len(p.Consumers))
	}
	want(t, "leased", pending(), "1 1")
	l.pass(2 * time.Second)
	want(t, "over", pending(), "1 0")
}
