package engine

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// TestFatalIsLeftToClaims: what XNACK FATAL gives back is for those who claim, from the entry on that raises the feature level; before it, the
// next reader gets it. A log that holds both comes to the same whenever it is read.
func TestFatalIsLeftToClaims(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 1})
		for i := range uint64(4) {
			l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.readGroup("s", "g", "a", 0)
		nack := func(mode proto.NackMode, n uint64) {
			t.Helper()
			want(t, "XNACK", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: mode, IDs: []proto.StreamID{sid(n, 0)}, RetryCount: -1}).Count, 1)
			again()
		}
		receive := func() int {
			return len(l.do(&proto.Receive{Topic: "s", Group: "g", Max: 9, Visibility: time.Minute}).Deliveries)
		}
		nack(proto.NackFatal, 1)
		want(t, "at level 1", l.readGroup("s", "g", "b", 0), "s: 1-0[v 1]")
		nack(proto.NackFatal, 1)
		l.do(&proto.Level{Level: 2})
		again()
		want(t, "given back before the level rose", l.readGroup("s", "g", "b", 0), "s: 1-0[v 1]")

		for n := range uint64(4) {
			nack(proto.NackFatal, n+1)
		}
		l.pass(time.Hour)
		want(t, "at level 2", l.readGroup("s", "g", "b", 0), "nil")
		want(t, "over HTTP", receive(), 0)
		r := l.do(&proto.StreamReadGroup{Group: "g", Consumer: "b", Count: 1, Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true, ClaimIdle: 1 << 40})
		want(t, "CLAIM", showReads(r.Stream.Reads), fmt.Sprintf("s: 1-0[v 1](%d,%d)", l.now.Wall, uint32(math.MaxUint32)))
		again()
		want(t, "XAUTOCLAIM", showEntries(l.do(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "b", MinIdle: 1 << 40, Count: 1}).Stream.Entries), "2-0[v 2]")
		want(t, "XACK", l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(3, 0)}}).Count, 1)
		want(t, "pending", l.pendings("s", "g"), fmt.Sprintf("1-0 b 0 %d; 2-0 b 0 %[1]d; 4-0  -1 %[1]d", uint32(math.MaxUint32)))

		nack(proto.NackFail, 1) // whoever claimed it was no luckier
		want(t, "after FAIL", l.readGroup("s", "g", "a", 0), "nil")
		nack(proto.NackSilent, 2)
		want(t, "after SILENT", receive(), 1)
	})
}

// TestDropTogether: an entry drops a bounded number of acknowledged messages, however many topics have some. The following ones go on, and
// none of the topics has to wait for one that always has more.
func TestDropTogether(t *testing.T) {
	for level := uint32(1); level <= 2; level++ {
		l := openTest(t, Options{})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		topics := []string{"a", "b", "c"}
		read := func(topics ...string) {
			var all []proto.Command
			for _, topic := range topics {
				all = append(all, &proto.Publish{Topic: topic, Messages: make([]proto.NewMessage, limits.DropPerEntryMax)},
					&proto.StreamReadGroup{Group: "g", Consumer: "c", NoAck: true, Streams: []proto.StreamPosition{{Key: topic, New: true}}})
			}
			l.apply(all...)
		}
		held := func() (all uint64) {
			for _, topic := range topics {
				all += l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: topic}).Count
			}
			return all
		}
		for _, topic := range topics {
			l.do(&proto.TopicSet{Topic: topic, Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true}})
			l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: topic, Group: "g"})
		}
		read(topics...)
		want(t, fmt.Sprintf("left at level %d", level), held(), map[uint32]uint64{1: 0, 2: 2 * limits.DropPerEntryMax}[level])
		before := l.fullHash()
		l.close()
		l.open()
		want(t, "hash of a replay", l.fullHash(), before)
		for range 6 {
			read("a")
		}
		want(t, "left of the others", held()-l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "a"}).Count, 0)
		for range 9 {
			l.do(&proto.Tick{})
		}
		want(t, "left in the end", held(), 0)
		l.close()
	}
}

// TestReceiveExisting: a receive of what exists makes neither a topic nor a group.
func TestReceiveExisting(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
	c := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Existing: true}
	want(t, "without a topic", l.apply(c)[0].Code, errs.TopicNotFound)
	l.do(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 1)})
	want(t, "without a group", l.apply(c)[0].Code, errs.GroupNotFound)
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true})
	want(t, "deliveries of a group", len(l.apply(c)[0].Deliveries), 1)
}

// TestDroppedLeavesRoom: one message that stays does not have a topic filled by those behind it, which are acknowledged and dropped.
func TestDroppedLeavesRoom(t *testing.T) {
	for level, code := range map[uint32]errs.Code{1: errs.TopicFull, 2: errs.OK} {
		l := openTest(t, Options{})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		l.do(&proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true, DepthMax: 3}})
		l.do(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 3)})
		res := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Hour})
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{res.Deliveries[1].Receipt, res.Deliveries[2].Receipt}})
		want(t, fmt.Sprintf("publish at level %d", level), l.apply(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 2)})[0].Code, code)
		if level == 2 {
			want(t, "publish beyond the depth", l.apply(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 1)})[0].Code, errs.TopicFull)
		}
		l.close()
	}
}

// TestEndOfStreamKeepsDelayed: a stream cannot be brought so near to the highest ID that its delayed messages would find none when their time
// comes.
func TestEndOfStreamKeepsDelayed(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		l.add("s", sid(1, 0), "v", "1")
		l.do(&proto.StreamAdd{Key: "s", Delay: time.Second, Retention: time.Hour, Fields: fieldsOf("v", "late")})
		again()
		add := func(id proto.StreamID) errs.Code {
			return l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: id, Fields: fieldsOf("v", "2")}).Code
		}
		beforeMax, _ := proto.StreamIDMax.Prev()
		want(t, "XADD", add(proto.StreamIDMax), errs.StreamExhausted)
		want(t, "XSETID", l.do(&proto.StreamSetID{Key: "s", ID: proto.StreamIDMax, EntriesAdded: -1}).Code, errs.StreamExhausted)
		want(t, "XADD below", add(beforeMax), errs.OK)
		want(t, "XADD *", l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("v", "3")}).Code, errs.StreamExhausted)
		again()
		l.pass(time.Minute)
		l.do(&proto.Tick{})
		want(t, "all", l.all("s"), fmt.Sprintf("1-0[v 1] %d-%d[v 2] %d-%d[v late]", beforeMax.Ms, beforeMax.Seq, proto.StreamIDMax.Ms, proto.StreamIDMax.Seq))
	})
}

// TestOutOfTurnFillsSet: a group that has settled as many messages out of turn as it may hold is still given those before them.
func TestOutOfTurnFillsSet(t *testing.T) {
	for level, all := range map[uint32]int{1: 0, 2: 11} {
		l := openTest(t, Options{})
		l.unsettledMax, l.always, l.most = 10, 3, 1000
		l.close()
		l.open()
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		published := l.do(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 21)}).Published
		settle := func(ds []proto.Delivery) {
			c := &proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge}
			for _, d := range ds {
				c.Receipts = append(c.Receipts, d.Receipt)
			}
			l.do(c)
		}
		byID := func(i int) proto.Result {
			return l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: published.ID(i), Visibility: time.Minute})
		}
		for i := 10; i < 20; i++ {
			settle(byID(i).Deliveries)
		}
		want(t, "another out of turn", byID(20).Code, errs.UnsettledLimit)
		got := 0
		for {
			r := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 5, Visibility: time.Minute})
			if len(r.Deliveries) == 0 {
				break
			}
			want(t, "given beside a full set", got > 0 || len(r.Deliveries) == l.always, true)
			got += len(r.Deliveries)
			settle(r.Deliveries)
		}
		want(t, fmt.Sprintf("given at level %d", level), got, all)
		l.close()
	}
}

// TestReadByIDsAlone: a group that only receives by ID goes on behind as many messages as it may hold at once.
func TestReadByIDsAlone(t *testing.T) {
	const limit = 10
	for level, most := range map[uint32]int{1: limit, 2: 4 * limit} {
		l := openTest(t, Options{})
		l.unsettledMax = limit
		l.close()
		l.open()
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		published := l.do(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 4*limit)}).Published
		settled := 0
		for i := range 4 * limit {
			r := l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: published.ID(i), Visibility: time.Minute})
			if len(r.Deliveries) == 0 {
				want(t, "refused", r.Code, errs.UnsettledLimit)
				break
			}
			settled += int(l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{r.Deliveries[0].Receipt}}).Codes[0]) + 1
		}
		want(t, fmt.Sprintf("settled at level %d", level), settled, most)
		back := l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.TakeBack, Receipts: []proto.Receipt{{}}}).Code
		want(t, "TakeBack is refused", back == errs.BadRequest, level < proto.TakeBackLevel)
		l.close()
	}
}

// TestReadByIDsGoesOn: whatever lies between the messages that such a group has settled.
func TestReadByIDsGoesOn(t *testing.T) {
	const limit, n = 10, 40
	for name, c := range map[string]struct {
		topic proto.TopicSettings
		group proto.GroupSettings
		first proto.SettleOp // what becomes of the first message
		of    string         // the deployment that is read alone
	}{
		"a lease":                      {first: proto.Route},
		"one given up":                 {group: proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}, first: proto.Release},
		"one put off":                  {first: proto.Release},
		"nothing, since it is dropped": {topic: proto.TopicSettings{DropAcknowledged: true}, first: proto.Acknowledge},
		"an excluded deployment":       {group: proto.GroupSettings{ExcludeDeployments: []string{"x"}}, first: proto.Acknowledge},
		"what nobody reads":            {first: proto.Acknowledge, of: "x"},
		"what nobody reads, excluded":  {group: proto.GroupSettings{ExcludeDeployments: []string{"x"}}, first: proto.Acknowledge, of: "x"},
	} {
		l := openTest(t, Options{})
		l.unsettledMax = limit
		l.close()
		l.open()
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		l.do(&proto.TopicSet{Topic: "t", Create: true, Settings: &c.topic})
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &c.group})
		published := l.do(&proto.Publish{Topic: "t", Messages: slices.Repeat([]proto.NewMessage{{}, {Deployment: "x"}, {Deployment: "x"}}, n)}).Published
		op := c.first
		for i := range n {
			if c.of != "" && i%3 == 0 {
				continue
			}
			r := l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: published.ID(i), Visibility: time.Hour, Deployment: c.of})
			if len(r.Deliveries) == 0 {
				t.Errorf("%s: message %d: %v", name, i, r.Code)
				break
			}
			l.do(&proto.Settle{Topic: "t", Group: "g", Op: op, Visibility: time.Minute, Receipts: []proto.Receipt{r.Deliveries[0].Receipt}})
			op = proto.Acknowledge
		}
		l.close()
	}
}

// TestFailingTakesNoneAlong: a consumer that leaves the rest of an answer when a message fails has seen each one before it is given up.
func TestFailingTakesNoneAlong(t *testing.T) {
	for _, dep := range []string{"", "x"} {
		for level, want := range map[uint32]string{1: "[bad good fine] [bad good fine] []", 2: "[bad good fine] [bad] [good new] [fine] [new] []"} {
			l := openTest(t, Options{})
			l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
			l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 2}})
			publish := func(bodies ...string) {
				p := &proto.Publish{Topic: "t"}
				for _, body := range bodies {
					p.Messages = append(p.Messages, proto.NewMessage{Body: []byte(body), Deployment: dep})
				}
				l.do(p)
			}
			publish("bad", "good", "fine")
			var got []string
			for len(got) == 0 || got[len(got)-1] != "[]" {
				if level == 2 && len(got) == 2 {
					publish("new")
				}
				ds := l.do(&proto.Receive{Topic: "t", Group: "g", Max: limits.ReceiveMessagesMax, Visibility: time.Second, Deployment: dep}).Deliveries
				if err := l.e.Load(ds); err != nil {
					t.Fatal(err)
				}
				var bodies []string
				for _, d := range ds {
					bodies = append(bodies, string(d.Body))
				}
				got = append(got, fmt.Sprint(bodies))
				l.pass(time.Second)
			}
			if got := strings.Join(got, " "); got != want {
				t.Errorf("level %d, deployment %q: %s, want %s", level, dep, got, want)
			}
			l.close()
		}
	}
}

// TestPushedTogether: what is pushed is handled message by message, and comes together also for the last time.
func TestPushedTogether(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 2}})
	l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "a", "b", "c")})
	for range 2 {
		want(t, "given", len(l.do(&proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Second, Existing: true}).Deliveries), 3)
		l.pass(time.Second)
	}
}

// TestParkedGoWithTheirMessages: a parked entry whose message was deleted or trimmed is nothing that anybody could see, redrive or drop. It
// does not count, either.
func TestParkedGoWithTheirMessages(t *testing.T) {
	l := openTest(t, Options{})
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
	const n = limits.ParkedPerGroupMax + 1
	for i := range n / 1000 {
		l.do(&proto.Publish{Topic: "s", Messages: make([]proto.NewMessage, 1000+min(i, 1))})
	}
	l.do(&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}})
	receive := func() int {
		return len(l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1000, Visibility: time.Second}).Deliveries)
	}
	for range n / 1000 {
		receive()
	}
	l.pass(time.Minute)
	want(t, "given beside as many parked ones as there may be", receive(), 0)
	l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1000}})
	want(t, "given after XTRIM", receive() > 0, true)
	parked := func() int { return group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"].Unacked.DeadLetters() }
	before := parked()
	first := l.ask(proto.Query{Kind: proto.QueryStreamRange, Topic: "s", Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 1}}).Reads[0].Entries[0].ID
	l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{first}})
	want(t, "parked after XDEL", parked(), before-1)
	l.close()
}

// TestDeletedIsNotParked: what was deleted or trimmed while it was under a lease is not parked when that ends.
func TestDeletedIsNotParked(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		for i := range uint64(6) {
			l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
		}
		l.do(&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: time.Hour}})
		given := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 6, Visibility: time.Second}).Deliveries
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(3, 0), sid(5, 0)}})
		l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMinID, MinID: sid(2, 0)}})
		again()
		l.do(&proto.Settle{Topic: "s", Group: "g", Op: proto.Release, Receipts: []proto.Receipt{given[2].Receipt}})
		l.pass(time.Minute)
		l.do(&proto.Tick{})
		again()
		g := group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"]
		want(t, "parked and held", fmt.Sprint(g.Unacked.DeadLetters(), g.Unacked.Len()), "3 3")
	})
}

// TestParkedAreNoCrowd: what groups have parked is not among what all of them hold together, on which hangs how much an entry looks at.
func TestParkedAreNoCrowd(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}})
		l.do(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 6)})
		l.do(&proto.Receive{Topic: "t", Group: "g", Max: 5, Visibility: time.Second})
		held := func(what string, n int) {
			t.Helper()
			again()
			want(t, "held with "+what, l.e.shard.Groups.Pager.Held(), n)
		}
		held("5 given", 5)
		l.pass(time.Minute)
		l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour})
		held("5 parked", 1)
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 2})
		held("2 redriven", 3)
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 2})
		held("2 dropped", 3)
		l.do(&proto.GroupDelete{Topic: "t", Group: "g"})
		held("the group deleted", 0)
	})
}

// TestForcedClaimIsADelivery: XCLAIM FORCE of what nobody was given is its first delivery, and not one too many.
func TestForcedClaimIsADelivery(t *testing.T) {
	l := openTest(t, Options{})
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
	l.add("s", sid(5, 0), "a", "1")
	l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	l.do(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 1}})
	claim := &proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: []proto.StreamID{sid(5, 0)}, Idle: -1, Time: -1, RetryCount: -1, Force: true}
	want(t, "claimed", showEntries(l.do(claim).Stream.Entries), "5-0[a 1]")
	want(t, "claimed again", showEntries(l.do(claim).Stream.Entries), "")
	l.close()
}

// TestGivenBackAndGone: from feature level 2 on what XNACK gave back is claimed however short it has been idle, and DELREF ends what is
// pending of entries that are gone.
func TestGivenBackAndGone(t *testing.T) {
	for level := uint32(1); level <= 2; level++ {
		l := openTest(t, Options{})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		for i := range uint64(4) {
			l.add("s", sid(i+1, 0), "v", fmt.Sprint(i+1))
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "h"})
		l.readGroup("s", "g", "a", 0)
		l.readGroup("s", "h", "a", 0)
		ids := []proto.StreamID{sid(1, 0), sid(2, 0)}
		want(t, "XNACK", l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackFail, IDs: ids, RetryCount: -1}).Count, 2)
		claimed := l.do(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "b", MinIdle: 1 << 40, Count: 1}).Stream.Entries
		claimed = append(claimed, l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "b", MinIdle: 1 << 40, IDs: ids[1:], Idle: -1, Time: -1, RetryCount: -1}).Stream.Entries...)
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(3, 0)}})
		r := l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(3, 0)}, Each: true, Refs: proto.DelRef})
		want(t, "XDELEX", fmt.Sprint(r.Stream.Statuses), "[-1]")
		if level == 1 {
			want(t, "claimed at level 1", showEntries(claimed), "")
			want(t, "pending at level 1", l.pendings("s", "h"), "1-0 a 0 1; 2-0 a 0 1; 3-0 a 0 1; 4-0 a 0 1")
		} else {
			want(t, "claimed", showEntries(claimed), "1-0[v 1] 2-0[v 2]")
			want(t, "pending", l.pendings("s", "g")+" and "+l.pendings("s", "h"), "1-0 b 0 2; 2-0 b 0 2; 4-0 a 0 1 and 1-0 a 0 1; 2-0 a 0 1; 4-0 a 0 1")
		}
		l.close()
	}
}

// TestChangesLeaveRoom: the moved delays of one topic do not keep others from moving theirs, and none counts once its topic was deleted or
// purged.
func TestChangesLeaveRoom(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.changesMax, l.e.shard.Delays.ChangesMax = 10, 10
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		move := func(topic string) (n int) {
			p := l.do(&proto.Publish{Topic: topic, Messages: slices.Repeat([]proto.NewMessage{{Delay: time.Hour, Retention: 2 * time.Hour}}, 20)}).Published
			for n < 20 && l.do(&proto.Delayed{Topic: topic, ID: p.ID(n), Delay: time.Minute}).Code == errs.OK {
				n++
			}
			again()
			return n
		}
		want(t, "moved", move("a"), 10)
		want(t, "beside the others", move("b"), 5)
		l.do(&proto.TopicDelete{Topic: "a"})
		again()
		want(t, "after a deletion", move("c"), 8)
		l.do(&proto.Purge{Topic: "c"})
		l.do(&proto.Purge{Topic: "b"})
		again()
		want(t, "after a purge", move("c"), 10)
		l.pass(time.Minute)
		l.do(&proto.Tick{})
		want(t, "kept behind their time", l.e.shard.Delays.Changes.N, 0)
	})
}

// TestCancelsLeaveRoom: a topic may cancel as many of its delayed messages as it likes, and the others mature as if those had never been.
func TestCancelsLeaveRoom(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.changesMax, l.e.shard.Delays.ChangesMax = 2, 2
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 2})
		const n = 2 * limits.MaturePerEntryMax
		var all []proto.NewMessage
		for i := range n {
			all = append(all, proto.NewMessage{Delay: time.Minute + time.Duration(2*i/n)*time.Second, Body: fmt.Append(nil, i)})
		}
		p := l.do(&proto.Publish{Topic: "t", Messages: all}).Published
		single := l.do(&proto.Publish{Topic: "t", Messages: all[:1]}).Published
		again()
		move := func(i int) errs.Code { return l.do(&proto.Delayed{Topic: "t", ID: p.ID(i), Delay: time.Second}).Code }
		want(t, "moved", fmt.Sprint(move(n-2), move(n-3), move(n-5)), fmt.Sprint(errs.OK, errs.OK, errs.Overloaded))
		cancel := func(from, to, step int) {
			t.Helper()
			var cmds []proto.Command
			for i := from; i < to; i += step {
				cmds = append(cmds, &proto.Delayed{Topic: "t", ID: p.ID(i), Cancel: true})
			}
			for _, r := range l.apply(cmds...) {
				want(t, "cancelled", r.Code, errs.OK)
			}
			again()
		}
		cancel(0, n/2, 1)
		cancel(n/2, n, 3)
		want(t, "the only one of its entry", l.do(&proto.Delayed{Topic: "t", ID: single.ID(0), Cancel: true}).Code, errs.OK)
		again()
		for _, id := range []proto.MessageID{p.ID(0), single.ID(0)} {
			want(t, "cancelled twice", l.do(&proto.Delayed{Topic: "t", ID: id, Cancel: true}).Code, errs.MessageNotFound)
		}
		l.pass(time.Second)
		l.do(&proto.Tick{})
		again()
		l.pass(time.Hour)
		l.do(&proto.Tick{}) // as many as one entry makes visible: the others were cancelled
		again()
		want(t, "visible", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "t"}).Count, n/2-(n/2+2)/3)
		want(t, "delayed", l.e.shard.Topics.ByName["t"].Delayed(), 0)
		l.checkpoint()
		want(t, "remembered", len(l.e.shard.Delays.Settled)+len(l.e.shard.Delays.Leaving)+l.e.shard.Delays.Changes.N, 0)
		staged := 0
		if err := l.e.shard.Store.Scan(store.RowStaged, func(_, _ []byte) error { staged++; return nil }); err != nil {
			t.Fatal(err)
		}
		want(t, "staged", staged, 1)
	})
}

// TestAckedAheadOfStream: a group needs no entry up to its position, also if XGROUP has put that ahead of the stream.
func TestAckedAheadOfStream(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: 1})
		add := func(n uint64) { l.add("s", sid(n, 0), "v", "") }
		trim := func(keep uint64) int64 {
			again()
			return l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: keep, Refs: proto.Acked}}).Count
		}
		for n := range uint64(3) {
			add(n + 1)
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		l.readGroup("s", "g", "a", 1)
		l.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g", ID: sid(7, 0)})
		for n := range uint64(5) {
			add(n + 4)
		}
		want(t, "trimmed at level 1", trim(4), 2)
		l.do(&proto.Level{Level: 2})
		want(t, "trimmed", trim(4), 1)
		want(t, "XDELEX", fmt.Sprint(l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{sid(6, 0), sid(8, 0)}, Refs: proto.Acked, Each: true}).Stream.Statuses), "[1 2]")
		want(t, "trimmed to nothing", trim(0), 2)
		want(t, "left", l.all("s"), "1-0[v ] 8-0[v ]")
	})
}
