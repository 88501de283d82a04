package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/settings"
)

const week = 7 * 24 * time.Hour

func announcing(s GroupSettings) GroupSettings {
	s.Park = true
	settings.Groups.Find(settings.DeadLetterTopicName).Set(&s, settings.Value{Names: []string{"failed"}})
	return s
}

func parkings(dead []ParkedMessage) (receipts []Receipt) {
	for _, d := range dead {
		receipts = append(receipts, d.Delivery.Receipt)
	}
	return receipts
}

func (l backlogLog) answer(kind QueryKind) Answer {
	l.t.Helper()
	a, err := l.e.Query(Query{Kind: kind, Topic: "t", Group: "g", Max: 1000, Now: l.now.Cluster})
	if err != nil {
		l.t.Fatal(err)
	}
	return a
}

// announce marks some dead letters, and returns those that are then unannounced.
func (l backlogLog) announce(dead ...ParkedMessage) []ParkedMessage {
	l.t.Helper()
	want(l.t, "mark", l.do(&Announced{Topic: "t", Group: "g", Receipts: parkings(dead)}).Code, errs.OK)
	return l.answer(QueryUnannounced).Parked
}

func causes(dead []ParkedMessage) (text string) {
	for _, d := range dead {
		text += fmt.Sprintf("[%s: %s]", d.Reason, d.Error)
	}
	return text
}

func TestReject(t *testing.T) {
	for kept, s := range map[time.Duration]GroupSettings{week: {}, 2 * time.Hour: {ParkedRetention: 2 * time.Hour}} {
		s.Park, s.Ordered = true, true
		l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, s)
		l.send(HeaderKey, "k")
		l.send(HeaderKey, "k")
		ds, _ := l.take(2)
		want(t, "rejected", l.settle(Settle{Op: Reject, Reason: "no such order"}, ds[0]).Count, 1)
		ds, _ = l.take(2)
		want(t, "the key's next message", ds[0].Receipt.Offset, 1)
		l.settle(Settle{Op: Acknowledge}, ds[0])
		l.elapse(kept - time.Second)
		l.restart()
		want(t, "dead letters", causes(l.answer(QueryParked).Parked), "[rejected: no such order]")
		l.elapse(time.Second)
		want(t, "after their retention", l.info().Parked, 0)
	}
}

func TestRejectWithoutParkIsARelease(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, GroupSettings{})
	l.send(HeaderKey, "k")
	ds, _ := l.take(1)
	want(t, "at level 8", l.settle(Settle{Op: Reject}, ds[0]).Code, errs.BadRequest)
	l.do(&Level{Level: feature.Level9})
	want(t, "past the expiry", l.settle(Settle{Op: Reject, Visibility: 2 * time.Hour}, ds[0]).Codes[0], errs.ExtendPastExpiry)
	want(t, "rejected", l.settle(Settle{Op: Reject, Visibility: time.Minute}, ds[0]).Count, 0)
	ds, _ = l.take(1)
	want(t, "during the delay", len(ds), 0)
	l.elapse(time.Minute)
	ds, _ = l.take(1)
	want(t, "deliveries", ds[0].Count, 2)
}

func TestFatalNackHasNoEarlierError(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, GroupSettings{Park: true, MaxDeliveries: 5})
	l.send(HeaderKey, "k")
	ds, _ := l.take(1)
	l.settle(Settle{Op: Release, Reason: "earlier"}, ds[0])
	l.do(&StreamNack{Key: "t", Group: "g", IDs: []StreamID{ds[0].Stream}, Mode: NackFatal, RetryCount: -1})
	want(t, "dead letters", causes(l.answer(QueryParked).Parked), "[rejected: rejected by the consumer]")
}

func TestUnannouncedDeadLetters(t *testing.T) {
	for _, slots := range []int{0, -1} {
		l := openBacklog(t, feature.Level9, Options{residentSlots: slots}, GroupSettings{Park: true, MaxDeliveries: 1})
		l.fail(1, week, -1)
		l.pass(time.Minute)
		l.do(&GroupSet{Topic: "t", Group: "g", Settings: new(announcing(GroupSettings{MaxDeliveries: 1}))})
		want(t, "from before the setting", causes(l.announce()), "")

		ids, _ := l.fail(3, time.Minute, -1)
		want(t, "groups with work", len(l.answer(QueryAnnouncing).Groups), 0)
		l.pass(time.Hour)
		want(t, "groups with work after the leases", len(l.answer(QueryAnnouncing).Groups), 1)
		want(t, "before an entry has ended the leases", causes(l.answer(QueryUnannounced).Parked), "")
		l.announce()
		l.restart()
		first := l.announce()
		want(t, "after the messages' retention", len(first), 3)

		l.do(&Parked{Topic: "t", Group: "g", Op: Drop, Max: 1, Filter: ParkedFilter{IDs: ids[:1]}})
		l.do(&Parked{Topic: "t", Group: "g", Op: Redrive, Max: 1, Filter: ParkedFilter{IDs: ids[1:2]}})
		want(t, "after a drop and a redrive", len(l.announce()), 1)
		l.do(&StreamNack{Key: "t", Group: "g", IDs: []StreamID{first[1].Delivery.Stream}, Mode: NackFatal, RetryCount: -1})
		second := l.announce(first...)
		want(t, "parked again without a delivery", causes(second), "[rejected: rejected by the consumer]")
		l.announce(second...)
		l.restart()
		want(t, "groups with work at the end", len(l.answer(QueryAnnouncing).Groups), 0)
		want(t, "dead letters", l.info().Parked, 3)
	}
}

func TestUndeliveredDeadLetterIsUnannounced(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, announcing(GroupSettings{}))
	l.do(&GroupOverride{Topic: "t", Group: "g", Revision: 1, Settings: new(settings.WithSubscribers(GroupSettings{}, []settings.Subscriber{{}}))})
	l.send(HeaderKey, "k")
	l.elapse(2 * time.Hour)
	want(t, "unannounced", causes(l.announce()), "[expired: expired before its first delivery]")
}

func TestAnnouncedDeadLettersAreNotRead(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, announcing(GroupSettings{MaxDeliveries: 1}))
	for range 60 {
		l.fail(100, time.Hour, 0)
		l.announce(l.announce()...)
	}
	l.fail(1, time.Hour, 0)
	l.restart()
	want(t, "rows to find the group", l.rowsRead(func() { l.answer(QueryAnnouncing) }), 0)
	if n := l.rowsRead(func() { want(t, "unannounced", len(l.answer(QueryUnannounced).Parked), 1) }); n > 3 {
		t.Errorf("one unannounced dead letter took %d reads", n)
	}
}

func TestDeadLetterTopicInTheEngine(t *testing.T) {
	l := openBacklog(t, feature.Level8, Options{}, GroupSettings{})
	set := &GroupSet{Topic: "t", Group: "g", Settings: new(announcing(GroupSettings{MaxDeliveries: 1}))}
	want(t, "at level 8", l.do(set).Code, errs.BadRequest)
	l.apply(&Level{Level: feature.Level9}, set)
	want(t, "park off", l.do(&GroupSet{Topic: "t", Group: "g", Settings: &GroupSettings{}, Only: OnlyPark}).Code, errs.Conflict)
	l.fail(2, time.Hour, -1)
	l.copyKey("t", "copy", false)
	l.pass(time.Minute)
	want(t, "groups with notices after COPY", len(l.answer(QueryAnnouncing).Groups), 1)
	l.do(&Purge{Topic: "t"})
	for _, d := range l.announce() {
		want(t, "gone after a purge", d.Delivery.Gone, true)
	}
}
