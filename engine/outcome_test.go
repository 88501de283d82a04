package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// atLevels4And5 runs the same steps at both levels, with resident and with evicted chunks.
func atLevels4And5(t *testing.T, s proto.GroupSettings, four, five string, steps func(l backlogLog) string) {
	t.Helper()
	for level, expected := range map[uint32]string{feature.Level4: four, feature.Level5: five} {
		for _, slots := range []int{0, -1} {
			got := steps(openBacklog(t, level, Options{residentSlots: slots}, s))
			want(t, fmt.Sprintf("level %d, %d resident slots", level, slots), got, expected)
		}
	}
}

// outcomes describes the state of messages in the group, as a follower would get it.
func (l backlogLog) outcomes(ids ...proto.MessageID) string {
	var states []string
	for _, id := range ids {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: id, Now: l.now.Cluster})
		if err == nil {
			a, err = proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
		}
		if err != nil {
			return errs.CodeOf(err).String()
		}
		switch g := a.Timeline.Groups[0]; g.State {
		case proto.StateLost:
			states = append(states, "lost:"+g.Loss.String())
		case proto.StateParked:
			states = append(states, "parked:"+g.Reason.String()+":"+g.Error)
		default:
			states = append(states, g.State.String())
		}
	}
	return strings.Join(states, " ")
}

func TestRetryBeyondTheExpiryIsParkedAtOnce(t *testing.T) {
	atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 5, Park: settings.On}, "waiting", "parked:expired:no", func(l backlogLog) string {
		ids, _ := l.fail(1, time.Minute, time.Hour)
		return l.outcomes(ids...)
	})
}

func TestFailedMessageIsParkedWhenItExpires(t *testing.T) {
	four, five := "message_not_found, 0 parked, redriven [], expired=2001", "parked:expired:no, 2000 parked, redriven [poison0], expired=1"
	atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 5, Park: settings.On}, four, five, func(l backlogLog) string {
		ids, _ := l.fail(1000, time.Minute, time.Second)
		l.fail(1000, time.Minute, -1)
		l.do(&proto.Publish{Topic: "t", Messages: messages(time.Minute, "never delivered")})
		l.restart()
		l.pass(24 * time.Hour)
		state, parked := l.outcomes(ids[0]), l.info().Parked
		l.do(&proto.Tick{})
		l.restart() // deletes the blocks
		want(t, "after a restart", fmt.Sprint(l.outcomes(ids[0]), l.info().Parked), fmt.Sprint(state, parked))
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
		_, redriven := l.take(10)
		return fmt.Sprintf("%s, %d parked, redriven [%s], %s", state, parked, redriven, l.lost())
	})
}

func TestHoldLeavesTheGroupItsDeliveries(t *testing.T) {
	for _, delay := range []time.Duration{0, 5 * time.Second} {
		atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 1}, "", "held0", func(l backlogLog) string {
			publish := &proto.Publish{Topic: "t", Messages: messages(time.Hour, "held")}
			held := l.do(&proto.Hold{Topic: "t", Group: "g", Visibility: time.Minute, Publish: publish})
			l.restart()
			l.settle(proto.Settle{Op: proto.Extend, Visibility: delay}, held.Deliveries...) // the SDK's release
			l.pass(delay)
			_, got := l.take(1)
			l.pass(time.Minute)
			want(t, "in the end", l.lost(), "max_deliveries=1")
			return got
		})
	}
}

func TestExpiryBehindAnUnreadMessageIsCounted(t *testing.T) {
	const day = 24 * time.Hour
	atLevels4And5(t, proto.GroupSettings{}, "; removed=12", "expired=10; expired=10 removed=2", func(l backlogLog) string {
		l.do(&proto.Publish{Topic: "t", Messages: messages(100*day, "unread")})
		l.do(&proto.Publish{Topic: "t", Messages: messages(day, make([]string, 10)...)})
		l.do(&proto.Publish{Topic: "t", Messages: messages(100*day, "unread")})
		l.pass(30 * day)
		l.do(&proto.Tick{})
		l.restart()
		before, at := l.lost(), l.info().LostAt
		l.pass(day)
		want(t, "the time of the loss, a day later", l.info().LostAt, at)
		l.do(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen}})
		return before + "; " + l.lost()
	})
}

func TestLostMessageIsNotShownAsAcknowledged(t *testing.T) {
	four, five := strings.Repeat("acknowledged ", 5)+"2", "acknowledged lost:max_deliveries lost:dropped lost:skipped lost:skipped 1"
	atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 1}, four, five, func(l backlogLog) string {
		p := l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, make([]string, 5)...)}).Published
		ds, _ := l.take(4)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds[0])
		l.settle(proto.Settle{Op: proto.Release}, ds[1])
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Park: settings.On}, Only: proto.OnlyPark})
		l.settle(proto.Settle{Op: proto.Release}, ds[2])
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 1})
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartEnd}})
		l.restart()
		return fmt.Sprint(l.outcomes(p.ID(0), p.ID(1), p.ID(2), p.ID(3), p.ID(4)), " ", l.info().Acknowledged)
	})
}

func TestEachDeploymentHasItsSubscriptionsRetryPolicy(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{residentSlots: -1}, proto.GroupSettings{MaxDeliveries: 3})
	subscribers := []settings.Subscriber{
		{Deployment: "a", MaxDeliveries: 2, Park: settings.On},
		{Deployment: "b", MaxDeliveries: 5},
		{Deployment: "c"},
	}
	override := &proto.GroupOverride{Topic: "t", Group: "g", Settings: new(settings.WithSubscribers(settings.Combine(subscribers), subscribers))}
	want(t, "at level 4", l.do(override).Code, errs.BadRequest)
	l.do(&proto.Level{Level: feature.Level5})
	want(t, "at level 5", l.do(override).Code, errs.OK)
	for _, deployment := range []string{"a", "b", "c", "unsubscribed"} {
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Deployment: deployment, Retention: time.Hour}}})
	}
	var deliveries [4]int
	for range 6 {
		l.restart()
		ds := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Second}).Deliveries
		for _, d := range ds {
			deliveries[d.Receipt.Offset]++
		}
		l.pass(time.Second)
	}
	want(t, "deliveries", deliveries, [4]int{2, 5, 3, 3})
	want(t, "outcome", fmt.Sprint(l.info().Parked, " parked, ", l.lost()), "1 parked, max_deliveries=3")
}

func TestExpiryEstimateFollowsTheDeliveryRate(t *testing.T) {
	for _, name := range []string{"rate", "keyRate"} {
		for retention, expected := range map[time.Duration]uint64{24 * time.Hour: 0, 630 * time.Second: 29} {
			var s proto.GroupSettings
			settings.Groups.Find(name).Set(&s, settings.Value{N: 24 * 60})
			l := openBacklog(t, feature.Level4, Options{}, s)
			m := keyedMessage(proto.HeaderKey, "k")
			m.Retention = retention
			l.do(&proto.Publish{Topic: "t", Messages: slices.Repeat([]proto.NewMessage{m}, 40)})
			ds, _ := l.take(1)
			l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
			expiring := func(measured uint64) uint64 {
				a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", DrainRate: measured, Now: l.now.Cluster})
				if err != nil {
					t.Fatal(err)
				}
				return a.Groups[0].Expiring
			}
			want(t, name+", no delivery in the sample", expiring(proto.DrainNone), expected)
			want(t, name+", one in half a second", expiring(2000), expected)
			l.pass(5 * time.Minute)
			want(t, name+", without a consumer", expiring(proto.DrainNone), uint64(39))
		}
	}
}

func TestTakeBackWaitsForItsDelay(t *testing.T) {
	atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 1}, "ready, then ready", "waiting, then ready", func(l backlogLog) string {
		ids, receipts := l.fail(1, time.Hour, -1)
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.TakeBack, Visibility: 5 * time.Second, Receipts: receipts})
		before := l.outcomes(ids...)
		l.pass(5 * time.Second)
		return before + ", then " + l.outcomes(ids...)
	})
}

func TestLoweredMaxDeliveriesEndsWaitingRetries(t *testing.T) {
	for park, five := range map[bool]string{true: "parked:released:no, 0 run", false: "lost:max_deliveries, 0 run"} {
		atLevels4And5(t, proto.GroupSettings{MaxDeliveries: 5}, "waiting, 10 run", five, func(l backlogLog) string {
			ids, _ := l.fail(1000, time.Hour, time.Minute)
			l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.Choose(park)}})
			l.restart()
			state, run := l.outcomes(ids[999]), 0
			l.pass(2 * time.Minute)
			for range 10 {
				run += len(l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries)
			}
			return fmt.Sprintf("%s, %d run", state, run)
		})
	}
}
