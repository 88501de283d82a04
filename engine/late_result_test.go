package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// takeAtRetention delivers n messages, each with its own key, a second before they expire.
func (l backlogLog) takeAtRetention(n int) []proto.Delivery {
	for i := range n {
		l.send(proto.HeaderKey, fmt.Sprint(i))
	}
	l.elapse(time.Hour - time.Second)
	ds, _ := l.take(n)
	want(l.t, "deliveries", len(ds), n)
	return ds
}

func TestResultAfterTheRetention(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		for _, slots := range []int{0, -1} {
			l := openBacklog(t, feature.Level8, Options{residentSlots: slots}, proto.GroupSettings{Park: settings.On, Ordered: ordered})
			ds := l.takeAtRetention(7)
			succeeded, byXack, failed, failedEarly, postponed, redriven := ds[1], ds[2], ds[3], ds[4], ds[5], ds[6]
			ack := func(d proto.Delivery) errs.Code { return l.settle(proto.Settle{Op: proto.Acknowledge}, d).Codes[0] }
			xack := func(d proto.Delivery) int64 {
				return l.do(&proto.StreamAck{Key: "t", Group: "g", IDs: []proto.StreamID{d.Stream}}).Count
			}
			l.settle(proto.Settle{Op: proto.Release}, failedEarly)
			l.settle(proto.Settle{Op: proto.Release, Visibility: time.Minute}, postponed)
			l.elapse(10 * time.Minute)
			l.restart()
			want(t, "while the handlers run", l.fates(), "7 parked []")

			want(t, "extension", l.settle(proto.Settle{Op: proto.Extend, Visibility: time.Minute}, succeeded).Codes[0], errs.NotInFlight)
			stale := succeeded
			stale.Receipt.Epoch--
			want(t, "another delivery", ack(stale), errs.NotHolder)
			want(t, "success", ack(succeeded), errs.OK)
			want(t, "XACK", xack(byXack), 1)
			want(t, "failure", l.settle(proto.Settle{Op: proto.Release, Reason: "declined"}, failed).Codes[0], errs.OK)
			l.restart()
			for _, d := range []proto.Delivery{failed, failedEarly, postponed} {
				want(t, "acknowledgement after a failure", ack(d), errs.NotInFlight)
				want(t, "XACK after a failure", xack(d), 0)
			}
			want(t, "after the results", l.fates(), "5 parked []")
			want(t, "acknowledged", l.info().Acknowledged, 2)
			declined := &proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, DryRun: true, Max: 9, Filter: proto.ParkedFilter{Error: "declined"}}
			want(t, "dead letters with the error", l.do(declined).Count, 1)

			l.redriveAll()
			l.restart()
			want(t, "after a redrive", ack(redriven), errs.NotInFlight)
			_, got := l.take(9)
			want(t, "redriven", got, "00 33 44 55 66")
		}
	}
}

func TestResultAfterTheRetentionNeedsLevel8(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, withPark)
	ds := l.takeAtRetention(1)
	l.elapse(2 * time.Second)
	want(t, "acknowledgement", l.settle(proto.Settle{Op: proto.Acknowledge}, ds...).Codes[0], errs.NotInFlight)
	want(t, "dead letters", l.fates(), "1 parked []")
	want(t, "expiry, which 0.6.0 cannot decode", l.info().ParkedExpiresAt, 0)
}

func TestDeadLetterExpiryIsReported(t *testing.T) {
	const kept = 48 * time.Hour
	for _, slots := range []int{0, -1} {
		l := openBacklog(t, feature.Level8, Options{residentSlots: slots}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 1, ParkedRetention: kept})
		l.fail(1, 2*kept, 0)
		later := l.now.Wall + 2*kept.Milliseconds()
		ids, _ := l.fail(1, time.Hour, 0)
		first := l.now.Wall + kept.Milliseconds()
		for range 2 { // within the message's own retention, and after it
			l.restart()
			want(t, "the group's first expiry", l.info().ParkedExpiresAt, first)
			a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: ids[0], Max: 1})
			if err != nil {
				t.Fatal(err)
			}
			want(t, "the message's expiry", a.Timeline.Message.ExpiresAt, first)
			l.elapse(kept / 2)
		}
		want(t, "the next expiry", l.info().ParkedExpiresAt, later)
		l.redriveAll()
		want(t, "without dead letters", l.info().ParkedExpiresAt, 0)
	}
}
