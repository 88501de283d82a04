package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

const week = 7 * 24 * time.Hour

func announcing(s proto.GroupSettings) proto.GroupSettings {
	s.Park = settings.On
	settings.Groups.Find(settings.DeadLetterTopicName).Set(&s, settings.Value{Names: []string{"failed"}})
	return s
}

func parkings(dead []proto.ParkedMessage) (receipts []proto.Receipt) {
	for _, d := range dead {
		receipts = append(receipts, d.Delivery.Receipt)
	}
	return receipts
}

func (l backlogLog) answer(kind proto.QueryKind) proto.Answer {
	l.t.Helper()
	return l.page(kind, 0, 1000)
}

// announce marks some dead letters, and returns those that are then unannounced.
func (l backlogLog) announce(dead ...proto.ParkedMessage) []proto.ParkedMessage {
	l.t.Helper()
	want(l.t, "mark", l.do(&proto.Announced{Topic: "t", Group: "g", Receipts: parkings(dead)}).Code, errs.OK)
	return l.answer(proto.QueryUnannounced).Parked
}

func causes(dead []proto.ParkedMessage) (text string) {
	for _, d := range dead {
		text += fmt.Sprintf("[%s: %s]", d.Reason, d.Error)
	}
	return text
}

func TestReject(t *testing.T) {
	for kept, s := range map[time.Duration]proto.GroupSettings{week: {}, 2 * time.Hour: {ParkedRetention: 2 * time.Hour}} {
		s.Park, s.Ordered = settings.On, true
		l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, s)
		l.send(proto.HeaderKey, "k")
		l.send(proto.HeaderKey, "k")
		ds, _ := l.take(2)
		want(t, "rejected", l.settle(proto.Settle{Op: proto.Reject, Reason: "no such order"}, ds[0]).Count, 1)
		ds, _ = l.take(2)
		want(t, "the key's next message", ds[0].Receipt.Offset, 1)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds[0])
		l.elapse(kept - time.Second)
		l.restart()
		want(t, "dead letters", causes(l.answer(proto.QueryParked).Parked), "[rejected: no such order]")
		l.elapse(time.Second)
		want(t, "after their retention", l.info().Parked, 0)
	}
}

func TestRejectWithoutParkIsARelease(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderKey, "k")
	ds, _ := l.take(1)
	want(t, "at level 8", l.settle(proto.Settle{Op: proto.Reject}, ds[0]).Code, errs.BadRequest)
	l.do(&proto.Level{Level: feature.Level9})
	want(t, "past the expiry", l.settle(proto.Settle{Op: proto.Reject, Visibility: 2 * time.Hour}, ds[0]).Codes[0], errs.ExtendPastExpiry)
	want(t, "rejected", l.settle(proto.Settle{Op: proto.Reject, Visibility: time.Minute}, ds[0]).Count, 0)
	ds, _ = l.take(1)
	want(t, "during the delay", len(ds), 0)
	l.elapse(time.Minute)
	ds, _ = l.take(1)
	want(t, "deliveries", ds[0].Count, 2)
}

func TestFatalNackHasNoEarlierError(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 5})
	l.send(proto.HeaderKey, "k")
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Release, Reason: "earlier"}, ds[0])
	l.do(&proto.StreamNack{Key: "t", Group: "g", IDs: []proto.StreamID{ds[0].Stream}, Mode: proto.NackFatal, RetryCount: -1})
	want(t, "dead letters", causes(l.answer(proto.QueryParked).Parked), "[rejected: rejected by the consumer]")
}

func TestUnannouncedDeadLetters(t *testing.T) {
	for _, slots := range []int{0, -1} {
		l := openBacklog(t, feature.Level9, Options{residentSlots: slots}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 1})
		l.fail(1, week, -1)
		l.pass(time.Minute)
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: new(announcing(proto.GroupSettings{MaxDeliveries: 1}))})
		want(t, "from before the setting", causes(l.announce()), "")

		ids, _ := l.fail(3, time.Minute, -1)
		want(t, "groups with work", len(l.answer(proto.QueryAnnouncing).Groups), 0)
		l.pass(time.Hour)
		want(t, "groups with work after the leases", len(l.answer(proto.QueryAnnouncing).Groups), 1)
		want(t, "before an entry has ended the leases", causes(l.answer(proto.QueryUnannounced).Parked), "")
		l.announce()
		l.restart()
		first := l.announce()
		want(t, "after the messages' retention", len(first), 3)

		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 1, Filter: proto.ParkedFilter{IDs: ids[:1]}})
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1, Filter: proto.ParkedFilter{IDs: ids[1:2]}})
		want(t, "after a drop and a redrive", len(l.announce()), 1)
		l.do(&proto.StreamNack{Key: "t", Group: "g", IDs: []proto.StreamID{first[1].Delivery.Stream}, Mode: proto.NackFatal, RetryCount: -1})
		second := l.announce(first...)
		want(t, "parked again without a delivery", causes(second), "[rejected: rejected by the consumer]")
		l.announce(second...)
		l.restart()
		want(t, "groups with work at the end", len(l.answer(proto.QueryAnnouncing).Groups), 0)
		want(t, "dead letters", l.info().Parked, 3)
	}
}

// page returns one page of a query about notices.
func (l backlogLog) page(kind proto.QueryKind, from uint64, size int) proto.Answer {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: kind, Topic: "t", Group: "g", From: from, Max: size, Now: l.now.Cluster})
	if err != nil {
		l.t.Fatal(err)
	}
	return a
}

// unannouncedPages returns the offsets in each page of the unannounced dead letters.
func (l backlogLog) unannouncedPages(size int) string {
	l.t.Helper()
	var pages [][]uint64
	for a := (proto.Answer{More: true}); a.More && len(pages) < 20; {
		a = l.page(proto.QueryUnannounced, a.Next, size)
		var offsets []uint64
		for _, r := range parkings(a.Parked) {
			offsets = append(offsets, r.Offset)
		}
		pages = append(pages, offsets)
	}
	return fmt.Sprint(pages)
}

func TestPagesOfUnannouncedDeadLetters(t *testing.T) {
	for _, slots := range []int{0, -1} {
		l := openBacklog(t, feature.Level9, Options{residentSlots: slots}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
		for range 30 {
			l.fail(100, time.Hour, 0)
		}
		left := []uint64{0, 1, 2, 1500, 1501, 2998, 2999} // in several chunks, and beside announced ones
		for from := uint64(0); from < 3000; from += 500 {
			announced := slices.DeleteFunc(l.page(proto.QueryUnannounced, from, 500).Parked, func(d proto.ParkedMessage) bool {
				return slices.Contains(left, d.Delivery.Receipt.Offset)
			})
			l.do(&proto.Announced{Topic: "t", Group: "g", Receipts: parkings(announced)})
		}
		l.restart()
		want(t, "pages of 2", l.unannouncedPages(2), "[[0 1] [2 1500] [1501 2998] [2999]]")
		want(t, "a full page", l.unannouncedPages(7), "[[0 1 2 1500 1501 2998 2999]]")
		l.restart()
		if n := l.rowsRead(func() { l.page(proto.QueryUnannounced, 3000, 1) }); n > 1 {
			t.Errorf("a page after the last dead letter took %d reads", n)
		}
		want(t, "count", l.answer(proto.QueryAnnouncing).Groups[0].Parked, len(left))
	}
}

func TestPageOfUnannouncedDeadLettersIsBoundedInBytes(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{}))
	for range 6 {
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour, Body: make([]byte, limits.MessageBytesMax)}}})
		l.settle(proto.Settle{Op: proto.Reject}, l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries...)
	}
	want(t, "pages", l.unannouncedPages(100), "[[0 1 2 3] [4 5]]")
}

func TestPagesOfAnnouncingGroups(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderKey, "k")
	for _, name := range []string{"a", "b", "idle", "c", "off", "deleted", "d", "e"} {
		l.apply(&proto.GroupSet{Topic: "t", Group: name, Create: true, Settings: new(announcing(proto.GroupSettings{}))})
		if name != "idle" {
			d := l.do(&proto.Receive{Topic: "t", Group: name, Max: 1, Visibility: time.Minute}).Deliveries[0]
			l.apply(&proto.Settle{Topic: "t", Group: name, Op: proto.Reject, Receipts: []proto.Receipt{d.Receipt}})
		}
	}
	l.apply(&proto.GroupSet{Topic: "t", Group: "off", Settings: &proto.GroupSettings{Park: settings.On}}, &proto.GroupDelete{Topic: "t", Group: "deleted"})
	for range 2 {
		var pages string
		for a := (proto.Answer{More: true}); a.More && len(pages) < 20; pages += " " {
			a = l.page(proto.QueryAnnouncing, a.Next, 2)
			for _, g := range a.Groups {
				pages += g.Name
			}
		}
		want(t, "pages", pages, "ab cd e ")
		l.restart()
	}
}

// openAmongOthers opens an announcing group that the next entries do not fold in passing, as each does with one group.
func openAmongOthers(t *testing.T) backlogLog {
	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
	var others []proto.Command
	for i := range 50 {
		others = append(others, &proto.GroupSet{Topic: "other", Group: fmt.Sprint(i), Create: true})
	}
	l.apply(others...)
	return l
}

func TestMarkEndsLeasesAndRaisesTheVersion(t *testing.T) {
	l := openAmongOthers(t)
	l.fail(2, time.Hour, -1)
	l.pass(time.Minute)
	before := l.backlogGroup().Version()
	want(t, "unannounced", len(l.announce()), 2)
	want(t, "the version", l.backlogGroup().Version(), before+1)
}

func TestErrorsOfTheQueryForUnannouncedDeadLetters(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
	if _, err := l.e.Query(proto.Query{Kind: proto.QueryUnannounced, Topic: "t", Group: "missing"}); err == nil {
		t.Error("a missing group is no error")
	}
	l.fail(1, week, 0)
	l.fail(1, week, 0)
	l.restart()
	st := l.e.shard.Store
	if err := st.DB.Set(st.Key(store.RowBlock, l.backlogGroup().Topic.Inc, 0), []byte{0xff}, pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if a, err := l.e.Query(proto.Query{Kind: proto.QueryUnannounced, Topic: "t", Group: "g", Max: 2}); err == nil {
		t.Errorf("the first message's header is damaged, and the page is %+v", a.Parked)
	}
}

func TestUnannouncedDeadLetterOfADeletedMessage(t *testing.T) {
	l := openAmongOthers(t)
	l.fail(4, time.Hour, 0)
	dead := l.announce()
	l.apply(&proto.StreamDelete{Key: "t", IDs: []proto.StreamID{dead[2].Delivery.Stream}})
	present := func() (offsets []uint64) {
		for _, d := range l.answer(proto.QueryUnannounced).Parked {
			if !d.Delivery.Gone {
				offsets = append(offsets, d.Delivery.Receipt.Offset)
			}
		}
		return offsets
	}
	want(t, "after a deletion", fmt.Sprint(present()), "[0 1 3]")
	l.apply(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 2}})
	want(t, "after a trim that keeps the dead letters", fmt.Sprint(len(l.announce()), present()), "3 [1 3]")
	l.apply(&proto.Purge{Topic: "t"})
	want(t, "after a purge", fmt.Sprint(present()), "[]")

	l.fail(1, time.Hour, 0)
	want(t, "a new one", fmt.Sprint(present()), "[4]")
	l.pass(week + time.Hour)
	l.apply(&proto.Publish{Topic: "other", Messages: []proto.NewMessage{{Retention: time.Hour}}})
	want(t, "after its retention", fmt.Sprint(present()), "[]")
	want(t, "left after a mark", len(l.announce(l.answer(proto.QueryUnannounced).Parked...)), 0)
	want(t, "groups with work", len(l.answer(proto.QueryAnnouncing).Groups), 0)
}

func TestDroppedDeadLetterNeedsNoNotice(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
	l.send(proto.HeaderKey, "a", "b", "c", "d")
	dead := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 2, Visibility: time.Minute}).Deliveries
	last := dead[0].ID
	last.Pos = 3
	ahead := l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: last, Visibility: time.Minute}).Deliveries
	l.settle(proto.Settle{Op: proto.Reject}, append(dead, ahead...)...)
	want(t, "unannounced", len(l.announce()), 3)
	for i, d := range []proto.Delivery{dead[0], ahead[0]} { // behind the group's cursor, and ahead of it
		l.apply(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 1, Filter: proto.ParkedFilter{IDs: []proto.MessageID{d.ID}}})
		want(t, "after a drop", l.answer(proto.QueryAnnouncing).Groups[0].Parked, 2-i)
	}
}

// An idle group is listed once time may have made a dead letter, and not for timers that no longer apply.
func TestGroupsThatNeedAFold(t *testing.T) {
	for name, c := range map[string]struct {
		messages, acknowledged, listed int
	}{
		"all acknowledged":       {3, 3, 0},
		"the second is left":     {2, 1, 1},
		"the third is left":      {3, 2, 1},
		"too many timers to see": {200, 200, 1},
	} {
		l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
		for range 300 { // live timers, so that the stale ones are not discarded
			l.send(proto.HeaderKey, "k")
			l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: 30 * time.Minute})
		}
		_, receipts := l.fail(c.messages, time.Hour, -1)
		l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: receipts[:c.acknowledged]})
		l.pass(time.Second)
		want(t, name, len(l.answer(proto.QueryAnnouncing).Groups), c.listed)
	}

	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{}))
	l.fail(1, time.Hour, time.Minute)
	want(t, "before a retry expires", len(l.answer(proto.QueryAnnouncing).Groups), 0)
	l.pass(time.Hour)
	want(t, "when it expires", len(l.answer(proto.QueryAnnouncing).Groups), 1)
	want(t, "unannounced", len(l.announce()), 1)
}

func TestPurgeOfEvictedDeadLettersLeavesNoNotices(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
	for range 30 {
		l.fail(100, time.Hour, 0)
	}
	l.restart()
	l.apply(&proto.Purge{Topic: "t"})
	want(t, "unannounced", len(l.announce()), 0)
	want(t, "groups with work", len(l.answer(proto.QueryAnnouncing).Groups), 0)
}

func TestInvalidMarks(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{})
	mark := func(group string, receipts ...proto.Receipt) errs.Code {
		return l.do(&proto.Announced{Topic: "t", Group: group, Receipts: receipts}).Code
	}
	want(t, "at level 8", mark("g"), errs.BadRequest)
	l.apply(&proto.Level{Level: feature.Level9}, &proto.GroupSet{Topic: "t", Group: "g", Settings: new(announcing(proto.GroupSettings{MaxDeliveries: 1}))})
	l.fail(1, time.Hour, 0)
	r := parkings(l.announce())[0]
	want(t, "too many", mark("g", slices.Repeat([]proto.Receipt{r}, limits.ParkedPerCommandMax+1)...), errs.BadRequest)
	want(t, "a missing group", mark("missing", r) != errs.OK, true)
	otherGroup, otherOffset := r, r
	otherGroup.Group++
	otherOffset.Offset++
	want(t, "other dead letters", mark("g", otherGroup, otherOffset), errs.OK)
	want(t, "unannounced", len(l.announce()), 1)
	l.restart()
	want(t, "the most", mark("g", slices.Repeat([]proto.Receipt{r}, limits.ParkedPerCommandMax)...), errs.OK)
	l.restart()
	want(t, "unannounced at the end", len(l.announce()), 0)
}

func TestUndeliveredDeadLetterIsUnannounced(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, announcing(proto.GroupSettings{}))
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: 1, Settings: new(settings.WithSubscribers(proto.GroupSettings{}, []settings.Subscriber{{}}))})
	l.send(proto.HeaderKey, "k")
	l.elapse(2 * time.Hour)
	want(t, "unannounced", causes(l.announce()), "[expired: expired before its first delivery]")
}

func TestAnnouncedDeadLettersAreNotRead(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, announcing(proto.GroupSettings{MaxDeliveries: 1}))
	for range 60 {
		l.fail(100, time.Hour, 0)
		l.announce(l.announce()...)
	}
	l.fail(1, time.Hour, 0)
	l.restart()
	want(t, "rows to find the group", l.rowsRead(func() { l.answer(proto.QueryAnnouncing) }), 0)
	if n := l.rowsRead(func() { want(t, "unannounced", len(l.answer(proto.QueryUnannounced).Parked), 1) }); n > 3 {
		t.Errorf("one unannounced dead letter took %d reads", n)
	}
}

func TestDeadLetterTopicInTheEngine(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, proto.GroupSettings{})
	set := &proto.GroupSet{Topic: "t", Group: "g", Settings: new(announcing(proto.GroupSettings{MaxDeliveries: 1}))}
	want(t, "at level 8", l.do(set).Code, errs.BadRequest)
	l.apply(&proto.Level{Level: feature.Level9}, set)
	want(t, "park off", l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}, Only: proto.OnlyPark}).Code, errs.Conflict)
	l.fail(2, time.Hour, -1)
	l.copyKey("t", "copy", false)
	l.pass(time.Minute)
	want(t, "groups with notices after COPY", len(l.answer(proto.QueryAnnouncing).Groups), 1)
	l.do(&proto.Purge{Topic: "t"})
	for _, d := range l.announce() {
		want(t, "gone after a purge", d.Delivery.Gone, true)
	}
}
