package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

type statuses = map[string]settings.DeploymentStatus

// route gives a group a roster, and a subscription for each of some deployments.
func (l backlogLog) route(group string, roster statuses, deployments ...string) {
	l.sharedRoute(group, 0, roster, deployments...)
}

func (l backlogLog) sharedRoute(group string, sharing settings.Sharing, roster statuses, deployments ...string) {
	var subscribers []settings.Subscriber
	for _, d := range deployments {
		subscribers = append(subscribers, settings.Subscriber{Deployment: d})
	}
	override := settings.WithRoster(settings.WithSubscribers(proto.GroupSettings{}, subscribers),
		&settings.Roster{Statuses: roster, Partial: sharing != 0, Sharing: sharing})
	l.do(&proto.GroupOverride{Topic: "t", Group: group, Revision: l.next(), Settings: &override})
}

func TestRosterDecidesWhatBlocksAndCounts(t *testing.T) {
	for status, expected := range map[settings.DeploymentStatus]string{
		0:                  "[] 6 ready, expired=6",
		settings.Pruned:    "[1 3 5] 3 ready, expired=3",
		settings.Elsewhere: "[1 3 5] 0 ready, ",
		settings.Unrouted:  "[1 3 5] 3 ready, expired=3",
	} {
		for _, slots := range []int{0, -1} {
			l := openBacklog(t, feature.Level7, Options{residentSlots: slots}, proto.GroupSettings{Ordered: true})
			l.route("g", nil, "own")
			if status == settings.Elsewhere {
				l.route("second", nil, "other")
			}
			l.sendFor("other", 0)
			l.sendFor("own", 0)
			l.route("g", statuses{"other": status}, "own")
			for _, delay := range []time.Duration{0, time.Second} {
				l.sendFor("other", delay)
				l.restart()
				l.pass(time.Second)
				l.do(&proto.Tick{})
				l.sendFor("own", 0)
			}
			got, ready := l.finish("own", 9), l.info().Ready
			l.pass(2 * time.Hour)
			want(t, fmt.Sprint("status ", status), fmt.Sprint(got, " ", ready, " ready, ", l.lost()), expected)
		}
	}
}

func TestSharingDecidesWhichLaterMessagesCount(t *testing.T) {
	for _, x := range []struct {
		level    uint32
		sharing  settings.Sharing
		expected string
	}{
		{feature.Level7, settings.SharesUnpinned, "[] expired=3"},
		{feature.Level8, settings.SharesUnknown, "[] expired=2"},
		{feature.Level8, settings.SharesUnpinned, "[3] "},
	} {
		l := openBacklog(t, x.level, Options{}, proto.GroupSettings{Ordered: true})
		l.sendFor("production", 0)
		l.sharedRoute("g", x.sharing, nil, "first")
		l.sharedRoute("g", x.sharing, statuses{"first": settings.Pruned}, "second")
		l.restart()
		for _, deployment := range []string{"production", "", "second"} {
			l.sendFor(deployment, 0)
		}
		got := l.finish("second", 9)
		l.pass(2 * time.Hour)
		want(t, fmt.Sprint(x), fmt.Sprint(got, " ", l.lost()), x.expected)
	}
}

func TestRedrivenMessageOfARetiredDeploymentBlocksNoKey(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{Ordered: true, MaxDeliveries: 1, Park: settings.On})
	l.sendFor("old", 0)
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Release}, ds...)
	l.route("g", statuses{"old": settings.Pruned}, "new")
	l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
	l.sendFor("new", 0)
	l.sendFor("old", 0)
	want(t, "deliveries", fmt.Sprint(l.finish("new", 9), l.finish("old", 9)), "[1] [0 2]")
}

func TestRemovedRouteHoldsNoSpace(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{})
	l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: true, DepthMax: 3}})
	l.route("removed", nil, "old")
	l.route("removed", statuses{"old": settings.Pruned, "new": settings.Elsewhere})
	l.route("g", statuses{"old": settings.Elsewhere}, "new")
	l.sendFor("old", 0)
	for range 10 {
		l.sendFor("new", 0)
		want(t, "deliveries", len(l.finish("new", 9)), 1)
	}
}

func TestMessageCountsWhileItsRouteHasNoGroup(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{})
	l.route("g", statuses{"other": settings.Elsewhere}, "own")
	l.sendFor("other", 0)
	want(t, "before the group exists", l.info().Ready, 1)
	l.route("second", nil, "other")
	want(t, "once it does", l.info().Ready, 0)
	l.do(&proto.GroupDelete{Topic: "t", Group: "second"})
	l.sendFor("other", 0)
	l.pass(2 * time.Hour)
	want(t, "after it was deleted", l.lost(), "expired=1")
}

func TestLongSweepSpansEntriesAndRestarts(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{scanLimit: 20}, proto.GroupSettings{Ordered: true})
	for range 40 {
		l.sendFor("old", 0)
	}
	l.sendFor("new", 0)
	l.route("g", statuses{"old": settings.Elsewhere}, "new")
	l.restart()
	ticks := 0
	for _, more := l.e.NextTick(); more; _, more = l.e.NextTick() {
		l.do(&proto.Tick{})
		ticks++
	}
	want(t, "several entries", ticks > 1, true)
	want(t, "the backlog", fmt.Sprint(l.info().Ready, l.finish("new", 9), len(l.finish("old", 99))), "1 [40] 40")
}

// However the roster changes, and whoever asks, each message is delivered once. Half of the groups begin
// with messages that level 6 would set aside, and a third share their topic with another application.
func TestChangingRostersNeitherRepeatNorHideMessages(t *testing.T) {
	for seed := range uint64(150) { // in subtests, so that one engine is open at a time
		t.Run(fmt.Sprint(seed), func(t *testing.T) { changeRosters(t, seed) })
	}
}

func changeRosters(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	level, sharing := uint32(feature.Level7), settings.Sharing(0)
	if seed%3 == 0 {
		level, sharing = feature.Level8, settings.SharesUnpinned
	}
	o := Options{residentSlots: -r.IntN(2)}
	if level == feature.Level8 && seed%9 != 0 { // a cleanup visits two messages in each entry
		o.pageShift, o.scanLimit = 1, 64
	}
	l := openBacklog(t, level, o, proto.GroupSettings{Ordered: r.IntN(3) == 0, Fair: r.IntN(3) == 0})
	l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: r.IntN(2) == 0}})
	if seed%5 > 0 {
		l.route("second", nil, "b", "c")
	}
	var ids []proto.MessageID
	send := func() {
		ids = append(ids, l.sendFor(oneOf(r, "a", "b", "b", "c", "c", ""), oneOf(r, 0, 0, 3*time.Second)))
	}
	for range 1 + r.IntN(8) {
		send()
	}
	if sharing != 0 {
		l.sharedRoute("g", sharing, nil, "a")
	} else if seed%2 == 0 {
		l.subscribe(proto.GroupSettings{}, "a")
	}
	status := func() settings.DeploymentStatus {
		return oneOf(r, 0, settings.Pruned, settings.Elsewhere, settings.Elsewhere, settings.Unrouted)
	}
	for range 50 {
		switch l.pass(time.Second); r.IntN(24) {
		case 0, 1, 2, 3:
			l.sharedRoute("g", sharing, statuses{"a": status(), "b": status(), "c": status()},
				oneOf(r, nil, []string{"a"}, []string{"a", "b"})...)
		case 4:
			l.subscribe(proto.GroupSettings{}, "b", "")
		case 5, 6:
			l.finish(oneOf(r, "b", "c", ""), 2)
		case 7:
			if ds := l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: oneOf(r, ids...), Visibility: time.Minute}).Deliveries; len(ds) > 0 {
				l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
			}
		case 8:
			l.restart()
		case 9, 10, 11:
			l.finish("a", 1)
		default:
			send()
		}
	}
	l.pass(time.Minute)
	l.subscribe(proto.GroupSettings{}, "")
	l.finish("", 99)
	l.pass(2 * time.Hour)
	want(t, "acknowledged and lost", fmt.Sprint(l.info().Acknowledged, l.lost()), fmt.Sprint(len(ids)))
}
