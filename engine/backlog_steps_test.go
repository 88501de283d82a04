package engine

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

func (l *testLog) backlogGroup() *group.Group {
	return group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"]
}

// rowsRead counts the block headers and evicted chunks that an action reads.
func (l *testLog) rowsRead(action func()) int64 {
	reads := &l.e.shard.Store.RowsRead
	before := reads.Load()
	action()
	return reads.Load() - before
}

func (l *testLog) finishCleanup() {
	for l.backlogGroup().Cleanup.Active() {
		l.apply(&proto.Tick{})
	}
}

// settleAll receives all that is deliverable to a deployment, and settles it.
func (l *testLog) settleAll(deployment string, s proto.Settle) {
	for {
		s.Topic, s.Group, s.Receipts = "t", "g", nil
		for _, d := range l.do(&proto.Receive{Topic: "t", Group: "g", Deployment: deployment, Max: 1000, Visibility: time.Minute}).Deliveries {
			s.Receipts = append(s.Receipts, d.Receipt)
		}
		if len(s.Receipts) == 0 {
			return
		}
		l.apply(&s)
	}
}

func TestExpiredHeadersAreBisected(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{RecentBytes: -1}, proto.GroupSettings{})
	for i := range 5000 {
		l.apply(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Body: []byte(strconv.Itoa(i)), Deployment: "d", Retention: time.Minute}}})
		l.pass(time.Millisecond)
	}
	for _, deployment := range []string{"", "d"} {
		for _, first := range []int64{4999, 4000, 33, 32, 31} {
			reads := l.rowsRead(func() {
				a, err := l.e.Query(proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g", Deployment: deployment, Now: testStart.Cluster + 59_999 + first})
				if err != nil || len(a.Messages) != 1 || string(a.Messages[0].Body) != fmt.Sprint(first) {
					t.Fatalf("peeking at message %d gave %+v, %v", first, a.Messages, err)
				}
			})
			if reads > 500 {
				t.Errorf("finding message %d read %d headers", first, reads)
			}
		}
	}
}

func TestEarlyAcknowledgementsAreNotRead(t *testing.T) {
	const n = 8000
	// The first key's second message holds the cursor back, and its third is the last of all.
	stuck := backlogShape{of: func(i, n int) (int, string) {
		if i < 2 || i == n-1 {
			i = 0
		}
		return i, "new"
	}}
	for name, c := range map[string]proto.Command{
		"seek":  &proto.GroupSet{Topic: "t", Group: "g", Seek: true},
		"setid": &proto.StreamGroup{Op: proto.GroupSetID, Key: "t", Group: "g", Last: true, EntriesRead: -1},
	} {
		l := openKeyedBacklog(t, Options{pageShift: 4, residentSlots: 100, scanLimit: 500}, stuck, n)
		l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
		l.settleAll("", proto.Settle{Op: proto.Acknowledge})
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}})
		for _, deployment := range []string{"", "new"} {
			reads := l.rowsRead(func() {
				a, _ := l.e.Query(proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g", Deployment: deployment, Max: 10})
				want(t, "peeked messages", len(a.Messages), 2)
				a, _ = l.e.Query(proto.Query{Kind: proto.QueryNewestUndelivered, Topic: "t", Group: "g", Deployment: deployment})
				want(t, "newest offset", a.Timeline.Message.Receipt.Offset, uint64(n-1))
			})
			if reads > 50 {
				t.Errorf("queries of deployment %q read %d of %d chunks", deployment, reads, n/16)
			}
		}
		if reads := l.rowsRead(func() { l.do(c) }); reads > 50 {
			t.Errorf("%s read %d of %d chunks", name, reads, n/16)
		}
		l.finishCleanup()
		want(t, "early acknowledgements after "+name, l.backlogGroup().Unacked.Finished(), 0)
	}
}

func TestLargeGroupIsFoldedByTicks(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 5, ParkedRetention: 24 * time.Hour})
	for range 20 {
		l.fail(1000, time.Minute, 59*time.Second)
	}
	l.pass(2 * time.Minute)
	g := l.backlogGroup()
	for at, ok := l.e.NextTick(); ok && at <= l.now.Cluster; at, ok = l.e.NextTick() {
		before := g.Unacked.DeadLetters()
		l.apply(&proto.Tick{})
		if folded := g.Unacked.DeadLetters() - before; folded == 0 || folded > 10_000 {
			t.Fatalf("a tick folded %d retries", folded)
		}
	}
	want(t, "retries left for the next command to fold", g.Unacked.Held(), 0)
}

func TestReceiveDropsABoundedNumberOfTrimmedRetries(t *testing.T) {
	for level, left := range map[uint32]int{feature.Level7: 0, feature.Level8: 1000} {
		for _, s := range []proto.GroupSettings{{}, {Ordered: true}} {
			l := openBacklog(t, level, Options{}, s)
			for range 5 {
				l.fail(1000, time.Hour, time.Minute)
			}
			l.do(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen}})
			l.pass(time.Minute)
			for _, left := range []int{left, 0} {
				r := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
				want(t, "is to be repeated", r.Next != 0, left > 0)
				want(t, fmt.Sprint("retries at level ", level), l.backlogGroup().Unacked.Held(), left)
			}
		}
	}
}

func TestNewKeyRateSortsBucketsInSteps(t *testing.T) {
	const n = 10_000
	l := openKeyedBacklog(t, Options{scanLimit: 8000}, backlogShapes[0], n)
	setRate := func(rate string) {
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: new(withRates(proto.GroupSettings{Ordered: true}, "", 0, rate, 5))})
	}
	setRate("1/m")
	l.settleAll("", proto.Settle{Op: proto.Acknowledge})
	m := meter(t.Context(), l)
	setRate("1/s")
	m.endStep()
	if m.most.Visits > n {
		t.Errorf("the change took %+v", m.most)
	}
	want(t, "refill time while sorting", l.backlogGroup().Rates.Describe(l.now.Cluster).KeysFullIn, int64(5000))
	l.checkpoint()
	l.pass(time.Second)
	for range 5 {
		l.apply(&proto.Tick{})
	}
	hash := l.fullHash()
	l.close()
	l.open()
	want(t, "hash after a restart while sorting", l.fullHash(), hash)
	for at, ok := l.e.NextTick(); ok && at <= l.now.Cluster; at, ok = l.e.NextTick() {
		l.apply(&proto.Tick{})
	}
	want(t, "refill time", l.backlogGroup().Rates.Describe(l.now.Cluster).KeysFullIn, int64(0))
}

// A follower gets only the log, so the steps must be in it.
func TestFollowerIsPreparedForAReceive(t *testing.T) {
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 10, Visibility: time.Minute, Park: true}
	pairs := backlogShape{of: func(i, _ int) (int, string) { return i / 2, "new" }}
	for name, change := range map[string]proto.Command{
		"blocked keys":    &proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: true, InitialDelay: time.Second}},
		"trimmed retries": &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 2000}},
	} {
		o := Options{segmentMessages: 1024, scanLimit: 1000}
		l, follower := openKeyedBacklog(t, o, pairs, 10_000), openTest(t, o)
		t.Cleanup(follower.close)
		l.settleAll("", proto.Settle{Op: proto.Release, Visibility: 10 * time.Minute})
		l.apply(receive)
		from := l.next()
		l.apply(change, &proto.Publish{Topic: "t", Messages: []proto.NewMessage{keyedMessage(proto.HeaderKey, "last")}})
		l.pass(time.Second)
		m := meter(t.Context(), l)
		for l.prepare(receive) {
			m.endStep()
		}
		want(t, name+": deliveries", len(l.do(receive).Deliveries), 1)
		m.endStep()
		f := meter(t.Context(), follower)
		for _, en := range l.entries {
			if en.index == from {
				f = meter(t.Context(), follower)
			}
			if _, err := en.applyTo(follower.e, &follower.fx); err != nil {
				t.Fatal(err)
			}
			f.endStep()
		}
		if max(m.most.Visits, f.most.Visits) > 30_000 {
			t.Errorf("%s: a step took %+v on the leader and %+v on the follower", name, m.most, f.most)
		}
		want(t, name+": the follower's hash", follower.fullHash(), l.fullHash())
	}
}

func TestRemovingRetriesReadsFewChunks(t *testing.T) {
	const n = 8000
	for name, c := range map[string]proto.Command{
		"purge":          &proto.Purge{Topic: "t"},
		"seek backwards": &proto.GroupSet{Topic: "t", Group: "g", Seek: true},
		"seek forwards":  &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartEnd}},
	} {
		l := openKeyedBacklog(t, Options{pageShift: 4, residentSlots: 100, scanLimit: 600}, backlogShapes[0], n)
		l.settleAll("", proto.Settle{Op: proto.Release, Visibility: time.Minute})
		m := meter(t.Context(), l)
		reads := l.rowsRead(func() { l.do(c) })
		m.endStep()
		if reads > 50 || m.most.Visits > n/2 {
			t.Errorf("%s read %d of %d chunks, and took %+v", name, reads, n/16, m.most)
		}
		l.finishCleanup()
		state, _ := l.backlogGroup().Losses.Outcome(n/2, l.now.Cluster)
		want(t, "retries and recorded loss after "+name, fmt.Sprint(l.backlogGroup().Unacked.Held(), state == proto.StateLost),
			fmt.Sprint(0, name == "seek forwards"))
	}
}

func TestExpiredHeadersAmongMixedRetentionsAreSkipped(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{RecentBytes: -1}, proto.GroupSettings{})
	for i := range 2000 {
		m := proto.NewMessage{Body: []byte(strconv.Itoa(i)), Deployment: "d", Retention: time.Minute}
		if i == 1000 {
			m.Retention = time.Hour
		}
		l.apply(&proto.Publish{Topic: "t", Messages: slices.Repeat([]proto.NewMessage{m}, 20)})
	}
	l.pass(time.Minute)
	reads := l.rowsRead(func() {
		want(t, "length", l.ask(proto.Query{Kind: proto.QueryStreamInfo, Topic: "t"}).Info.Length, 20)
		for _, deployment := range []string{"", "d"} {
			r := l.do(&proto.Receive{Topic: "t", Group: "g" + deployment, Deployment: deployment, Max: 100, Visibility: time.Minute})
			want(t, "deliveries", len(r.Deliveries), 20)
		}
	})
	if reads > 500 {
		t.Errorf("read %d of 2,000 headers", reads)
	}
}

func TestPendingByIdleTimeSkipsRecentChunks(t *testing.T) {
	l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{})
	l.publishKeys(4000, "")
	read := &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}, Count: 5}
	l.do(read)
	l.pass(time.Minute)
	read.Count = 4000
	l.do(read)
	reads := l.rowsRead(func() {
		a := l.ask(proto.Query{Kind: proto.QueryPendingRange, Topic: "t", Group: "g", Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 10, MinIdle: 60_000}})
		want(t, "idle entries", len(a.Pending.Entries), 5)
	})
	want(t, "chunks read", reads, 1)
}

// mostVisitsOf applies a command, and then a receive with its preparation. It returns the most visits of a step.
func (l *testLog) mostVisitsOf(t *testing.T, c proto.Command) int64 {
	m, receive := meter(t.Context(), l), &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}
	l.apply(c)
	for more := true; more; {
		m.endStep()
		more = l.prepare(receive)
	}
	m.endStep()
	l.apply(receive)
	m.endStep()
	return m.most.Visits
}

func TestIndexTakesOverRetriesInSteps(t *testing.T) {
	l := openBacklog(t, feature.Max, scaledDown, proto.GroupSettings{})
	l.publishKeys(10_000, "")
	l.settleAll("", proto.Settle{Op: proto.Release, Visibility: time.Minute})
	if most := l.mostVisitsOf(t, &proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: true}}); most > 20_000 {
		t.Errorf("a step took %d visits", most)
	}
}

func TestGenerationsAreMergedInSteps(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{segmentMessages: 1024, scanLimit: 8000}, proto.GroupSettings{Ordered: true})
	for round := range 18 {
		p := &proto.Publish{Topic: "t"}
		for i := range 2000 {
			p.Messages = append(p.Messages, keyedMessage(proto.HeaderKey, fmt.Sprint(round, "-", i)))
		}
		l.apply(p)
		l.settleAll("", proto.Settle{Op: proto.Release, Visibility: time.Minute})
		change := &proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: true, ExcludeDeployments: []string{strconv.Itoa(round)}}}
		if most := l.mostVisitsOf(t, change); most > 20_000 {
			t.Errorf("a step of change %d took %d visits", round, most)
		}
	}
}

func TestSegmentIsReindexedInSteps(t *testing.T) {
	const n = 32_000
	l := openKeyedBacklog(t, Options{segmentMessages: n, scanLimit: 1000}, backlogShapes[0], n)
	if most := l.mostVisitsOf(t, &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: n - 1000}}); most > n*3/2 {
		t.Errorf("a step took %d visits", most)
	}
	want(t, "the other messages", len(l.receiveAll("")), n-1001)
}
