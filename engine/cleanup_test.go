package engine

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// smallChunks gives 4,000 messages 250 chunks, which are nearly all evicted, and a step 3 or 4 of them.
var smallChunks = Options{pageShift: 4, residentSlots: 100, scanLimit: 400}

const stepReadsMax = 90

func (l *testLog) publishKeys(n int, deployments ...string) {
	for i := 0; i < n; l.pass(time.Millisecond) {
		p := &proto.Publish{Topic: "t"}
		for ; len(p.Messages) < 100; i++ {
			m := keyedMessage(proto.HeaderKey, strconv.Itoa(i))
			m.Deployment = deployments[i%len(deployments)]
			p.Messages = append(p.Messages, m)
		}
		l.apply(p)
	}
}

// receiveAll leases all that is deliverable. Like a node, it repeats a receive that has stopped early.
func (l *testLog) receiveAll(deployment string) (all []proto.Delivery) {
	for {
		r := l.do(&proto.Receive{Topic: "t", Group: "g", Deployment: deployment, Max: 1000, Visibility: time.Second})
		if len(r.Deliveries) == 0 && r.Next == 0 {
			return all
		}
		all = append(all, r.Deliveries...)
	}
}

// scatter leaves released retries, ended leases, dead letters and acknowledged messages in every chunk.
func scatter(l backlogLog) {
	l.publishKeys(4000, "")
	for range 2 {
		settles := [4]proto.Settle{{Op: proto.Release}, {Op: proto.Release, Visibility: time.Minute}, {Op: proto.Extend, Visibility: time.Second}, {Op: proto.Acknowledge}}
		for _, d := range l.receiveAll("") {
			s := &settles[d.Receipt.Offset%4]
			s.Topic, s.Group, s.Receipts = "t", "g", append(s.Receipts, d.Receipt)
		}
		l.apply(&settles[0], &settles[1], &settles[2], &settles[3])
	}
	l.pass(time.Second)
	l.apply(&proto.GroupSet{Topic: "t", Group: "g"})
}

func setAside(l backlogLog) {
	l.do(rosterOverride(1, statuses{"old": settings.Elsewhere}, "new"))
	l.do(&proto.GroupSet{Topic: "t", Group: "other", Create: true})
	l.publishKeys(4000, "new", "old")
}

func setAsideWithoutRoster(l backlogLog) {
	l.publishKeys(100, "old")
	pinned := settings.WithSubscribers(proto.GroupSettings{}, []settings.Subscriber{{Deployment: "new"}})
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: 1, Settings: &pinned})
	l.publishKeys(4000, "new", "old")
}

// Level 7 makes each change in one step. It is the reference for the outcome, and shows that the count of reads would notice.
func TestCleanupHasTheOutcomeOfOneStep(t *testing.T) {
	seek := func(s proto.Start) proto.Command {
		return &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: s}
	}
	lower := func(park bool) proto.Command {
		return &proto.GroupSet{Topic: "t", Group: "g", Only: proto.OnlyMaxDeliveries | proto.OnlyPark, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.Choose(park)}}
	}
	middle := proto.Start{Kind: proto.StartID, ID: proto.StreamID{Ms: uint64(testStart.Wall + 20)}}
	withOld := func(l backlogLog) {
		l.publishKeys(400, "old", "new")
		scatter(l)
	}
	seekAndSet := func(to proto.Start, s proto.GroupSettings) proto.Command {
		return &proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: to, Settings: &s}
	}
	for name, c := range map[string]struct {
		fill   func(backlogLog)
		change proto.Command
	}{
		"lower limit":           {scatter, lower(true)},
		"lower limit, no park":  {scatter, lower(false)},
		"seek to the end":       {scatter, seek(proto.Start{Kind: proto.StartEnd})},
		"seek to the beginning": {scatter, seek(proto.Start{})},
		"seek to the middle":    {scatter, seek(middle)},
		"seek and lower":        {scatter, seekAndSet(middle, proto.GroupSettings{MaxDeliveries: 1})},
		"skip and lower":        {scatter, seekAndSet(proto.Start{Kind: proto.StartEnd}, proto.GroupSettings{MaxDeliveries: 1, Park: settings.On})},
		"seek and order":        {scatter, seekAndSet(proto.Start{}, proto.GroupSettings{Ordered: true})},
		"seek and exclude":      {withOld, seekAndSet(proto.Start{}, proto.GroupSettings{ExcludeDeployments: []string{"old"}})},
		"restore":               {setAside, rosterOverride(2, nil, "old", "new")},
		"restore all":           {setAsideWithoutRoster, rosterOverride(2, nil, "")},
	} {
		for _, ordered := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/ordered=", ordered), func(t *testing.T) {
				t.Parallel()
				var outcomes []string
				for _, level := range []uint32{feature.Level7, feature.Level8} {
					l := openBacklog(t, level, smallChunks, proto.GroupSettings{Ordered: ordered, MaxDeliveries: 2, Park: settings.On})
					c.fill(l)
					if most := l.mostReadsOf(c.change); (most > stepReadsMax) != (level == feature.Level7) {
						t.Errorf("at level %d, a step read %d rows", level, most)
					}
					outcomes = append(outcomes, l.outcome())
				}
				want(t, "outcome", outcomes[1], outcomes[0])
			})
		}
	}
}

// mostReadsOf applies a command and its cleanup, with receives and a restart in between, and returns the most reads of an entry.
func (l backlogLog) mostReadsOf(c proto.Command) int64 {
	most := l.rowsRead(func() { l.do(c) })
	for step := 0; l.backlogGroup().Cleanup.Active(); step++ {
		at, ok := l.e.NextTick()
		want(l.t, "a tick is due", ok && at <= l.now.Cluster, true)
		most = max(most, l.rowsRead(func() {
			r := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second})
			want(l.t, "deliveries and Next during the cleanup", fmt.Sprint(len(r.Deliveries), r.Next), "0 1")
		}))
		if step == 10 {
			hash := l.fullHash()
			l.checkpoint()
			l.close()
			l.open()
			want(l.t, "hash after a restart", l.fullHash(), hash)
		}
	}
	return most
}

func (l backlogLog) outcome() string {
	l.pass(time.Minute)
	var offsets, counts uint64
	ds := slices.Concat(l.receiveAll("old"), l.receiveAll("new"), l.receiveAll(""))
	for _, d := range ds {
		offsets, counts = offsets+d.Receipt.Offset, counts+uint64(d.Count)
	}
	return fmt.Sprint(len(ds), offsets, counts, l.backlogGroup().Unacked.DeadLetters(), l.lost())
}

func TestCommandThatCannotWaitFinishesTheCleanup(t *testing.T) {
	l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{MaxDeliveries: 2, Park: settings.On})
	scatter(l)
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
	read := &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}, Park: true}
	want(t, "a blocking read waits", l.do(read).Parked && l.backlogGroup().Cleanup.Active(), true)
	read.Park, read.Count = false, 10
	want(t, "entries", len(l.do(read).Stream.Reads[0].Entries), 10)
	want(t, "pending entries", l.backlogGroup().Unacked.Held(), 10)
}

// openExpiringRetries returns 70,000 retries that become dead letters in a minute.
func openExpiringRetries(t *testing.T) backlogLog {
	l := openBacklog(t, feature.Max, Options{residentSlots: -1}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 5})
	for range 70 {
		l.fail(1000, time.Minute, 59*time.Second)
	}
	return l
}

func TestQueryFirstFoldsAnOverdueGroup(t *testing.T) {
	l := openExpiringRetries(t)
	l.pass(2 * time.Minute)
	l.apply(&proto.Tick{})
	want(t, "dead letters", l.info().Parked, 70_000)
	if left := l.backlogGroup().Unacked.Held(); left > 25_000 {
		t.Errorf("the query had to read %d retries in one step", left)
	}
}

// mustWait reports whether a leader would hold back a lone command on topic "t".
func (l backlogLog) mustWait(c proto.Command) bool {
	h := l.e
	use, _ := proto.UseOf(c)
	return slices.Contains(h.BusyTopics(l.now.Cluster), "t") && h.MustWait(use, l.now.Cluster)
}

func TestRetriesThatExpireTogetherAreFoldedInSteps(t *testing.T) {
	l := openExpiringRetries(t)
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true}
	l.apply(receive)
	g, waits := l.backlogGroup(), l.mustWait
	want(t, "a receive waits before the expiry", waits(receive), false)
	l.pass(2 * time.Minute)
	want(t, "a publish waits", waits(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "x")}), false)
	for more := true; more; {
		before, next := g.Unacked.DeadLetters(), proto.Command(receive)
		more = waits(receive)
		if more {
			next = &proto.Tick{}
		}
		l.apply(next)
		l.e.NextDue("t", "g")
		if folded := g.Unacked.DeadLetters() - before; folded > 35_000 {
			t.Fatalf("an entry folded %d retries", folded)
		}
	}
	want(t, "dead letters", g.Unacked.DeadLetters(), 70_000)
}

// beginReplay seeks to the beginning, and leaves the cleanup unfinished after some steps.
func (l backlogLog) beginReplay(steps int) {
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
	for range steps {
		l.apply(&proto.Tick{})
	}
	want(l.t, "cleaning up", l.backlogGroup().Cleanup.Active(), true)
}

func TestCleanupCountsTheLossOfReopenedMessages(t *testing.T) {
	trim := func(left uint64) func(backlogLog) {
		return func(l backlogLog) {
			l.do(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: left}})
		}
	}
	for name, c := range map[string]struct {
		remove func(backlogLog)
		lost   uint64
	}{
		"purge":      {func(l backlogLog) { l.do(&proto.Purge{Topic: "t"}) }, 4000},
		"expiry":     {func(l backlogLog) { l.pass(2 * time.Hour) }, 4000},
		"long trim":  {trim(100), 3900},
		"short trim": {trim(3000), 1000},
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{})
			scatter(l)
			l.beginReplay(30)
			c.remove(l)
			l.finishCleanup()
			var lost uint64
			for why, n := range l.info().Lost.All() {
				lost += n
				if n > 0 && (why == proto.LostExpired) != (name == "expiry") {
					t.Errorf("%d lost as %v", n, why)
				}
			}
			want(t, "lost", lost, c.lost)
			want(t, "delivered", uint64(len(l.receiveAll(""))), 4000-c.lost)
		})
	}
}

func TestCleanupReplaysLastDeliveries(t *testing.T) {
	for _, park := range []bool{false, true} {
		l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{MaxDeliveries: 1, Park: settings.Choose(park)})
		_, receipts := l.fail(1000, time.Hour, -1)
		l.beginReplay(0)
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Receipts: receipts[:100]})
		l.pass(time.Second)
		l.mostReadsOf(&proto.Tick{})
		want(t, "replayed", len(l.receiveAll("")), 1000)
		want(t, "lost", l.lost(), "")
	}
}

func TestCleanupHoldsOnlyTheMessagesThatItReopens(t *testing.T) {
	l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{})
	l.publishKeys(1000, "")
	ds := l.receiveAll("")
	acknowledge := func(d proto.Delivery) {
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}})
	}
	acknowledge(ds[0])
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartID, ID: ds[100].Stream}})
	acknowledge(ds[200])
	r := l.do(&proto.StreamDelete{Key: "t", IDs: []proto.StreamID{ds[0].Stream, ds[1].Stream, ds[200].Stream}, Refs: proto.Acked})
	want(t, "cleaning up", l.backlogGroup().Cleanup.Active(), true)
	want(t, "deleted", r.Count, 1)
}

func TestCleanupContinuesAfterUnchangedSettings(t *testing.T) {
	s := proto.GroupSettings{MaxDeliveries: 2, Park: settings.On}
	l := openBacklog(t, feature.Max, smallChunks, s)
	scatter(l)
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true, Settings: &s})
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &s})
	want(t, "cleaning up", l.backlogGroup().Cleanup.Active(), true)
}

func TestCleanupAmongRemovedMessagesTakesSteps(t *testing.T) {
	l := openBacklog(t, feature.Max, smallChunks, proto.GroupSettings{MaxDeliveries: 2, Park: settings.On})
	l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: true}})
	scatter(l)
	if most := l.mostReadsOf(&proto.GroupSet{Topic: "t", Group: "g", Seek: true}); most > stepReadsMax {
		t.Errorf("a step read %d rows", most)
	}
	l.do(&proto.Purge{Topic: "t"})
	want(t, "lost", l.lost(), "purged=3000")
}
