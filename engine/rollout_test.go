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

// atLevels5And6 runs the same steps at both levels, with resident and with evicted chunks.
func atLevels5And6(t *testing.T, s proto.GroupSettings, five, six string, steps func(l backlogLog) string) {
	t.Helper()
	for level, expected := range map[uint32]string{feature.Level5: five, feature.Level6: six} {
		for _, slots := range []int{0, -1} {
			want(t, fmt.Sprintf("level %d, %d resident slots", level, slots), steps(openBacklog(t, level, Options{residentSlots: slots}, s)), expected)
		}
	}
}

// subscribe gives the group one subscription for each deployment. A subscription without one goes last.
func (l backlogLog) subscribe(s proto.GroupSettings, deployments ...string) {
	var subscribers []settings.Subscriber
	for _, s.Deployment = range deployments {
		subscribers = append(subscribers, settings.Subscriber{Group: s})
	}
	override := settings.WithSubscribers(settings.Combine(subscribers), subscribers)
	if s.Deployment == "" {
		override.ExcludeDeployments = deployments[:len(deployments)-1]
	}
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: l.next(), Settings: &override})
}

func (l backlogLog) sendFor(deployment string, delay time.Duration) proto.MessageID {
	m := keyedMessage(proto.HeaderKey, "k")
	m.Deployment, m.Delay = deployment, delay
	published := l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{m}}).Published
	return published.ID(0)
}

// finish receives and acknowledges up to n messages for a deployment, and returns their offsets.
func (l backlogLog) finish(deployment string, n int) (offsets []uint64) {
	for len(offsets) < n {
		r := l.do(&proto.Receive{Topic: "t", Group: "g", Deployment: deployment, Max: 1, Visibility: time.Minute})
		if r.Next != 0 {
			continue
		}
		ds := r.Deliveries
		if len(ds) == 0 {
			break
		}
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
		offsets = append(offsets, ds[0].Receipt.Offset)
	}
	return offsets
}

func TestEarlierDeploymentsNeitherBlockAPinnedGroupNorCountAsLost(t *testing.T) {
	for ordered, five := range map[bool]string{true: "[] [] 6 ready, expired=7", false: "[1 3 5] [1 3 5] 3 ready, expired=4"} {
		atLevels5And6(t, proto.GroupSettings{Ordered: ordered}, five, "[1 3 5] [1 3 5] 0 ready, expired=1", func(l backlogLog) string {
			l.sendFor("old", 0)
			l.sendFor("new", 0)
			l.sendFor("old", time.Second)
			l.sendFor("old", time.Minute)
			l.subscribe(proto.GroupSettings{}, "new")
			for _, wait := range []time.Duration{time.Second, time.Minute} {
				l.restart()
				l.pass(wait)
				l.do(&proto.Tick{})
				l.sendFor("new", 0)
			}
			l.restart()
			first := l.finish("new", 9)
			l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
			again, ready := l.finish("new", 9), l.info().Ready
			l.sendFor("mistyped", 0) // a later message counts
			l.pass(2 * time.Hour)
			return fmt.Sprint(first, " ", again, " ", ready, " ready, ", l.lost())
		})
	}
}

// The old deployment sends until its traffic has moved. The group knows it from a subscription or a message.
func TestLaterMessagesOfAnOlderDeploymentAreSetAside(t *testing.T) {
	for ordered, five := range map[bool]string{true: "[] 9 ready, cursor 1, expired=9", false: "[2 5 8] 6 ready, cursor 1, expired=6"} {
		for _, subscribed := range []bool{true, false} {
			atLevels5And6(t, proto.GroupSettings{Ordered: ordered}, five, "[2 5 8] 0 ready, cursor 10, ", func(l backlogLog) string {
				if subscribed {
					override := settings.WithSubscribers(proto.GroupSettings{}, []settings.Subscriber{{Deployment: "old"}})
					l.do(&proto.GroupOverride{Topic: "t", Group: "other", Revision: l.next(), Settings: &override})
					l.sendFor("new", 0)
				} else {
					l.sendFor("old", 0)
				}
				l.do(&proto.GroupDelete{Topic: "t", Group: "g"})
				l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartEnd}, Settings: &proto.GroupSettings{Ordered: ordered}})
				l.subscribe(proto.GroupSettings{}, "new")
				l.subscribe(proto.GroupSettings{}, "new", "newer")
				for range 3 {
					l.sendFor("old", 0)
					l.sendFor("new", 0)
					l.sendFor("old", time.Second)
					l.restart()
					l.pass(time.Second)
					l.do(&proto.Tick{})
				}
				got, info := l.finish("new", 9), l.info()
				l.pass(2 * time.Hour)
				return fmt.Sprint(got, " ", info.Ready, " ready, cursor ", info.Offset, ", ", l.lost())
			})
		}
	}
}

func TestRetiringSubscriptionsPassTheMessagesThatNobodyTakes(t *testing.T) {
	l := openBacklog(t, feature.Level6, Options{}, proto.GroupSettings{Ordered: true})
	l.subscribe(proto.GroupSettings{}, "a", "b")
	for _, deployment := range []string{"new", "a", "", "b", "a", "new", "a"} {
		l.sendFor(deployment, 0)
	}
	want(t, "before retiring", fmt.Sprint(l.finish("a", 9)), "[]")
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: l.next(), Settings: new(settings.WithRetiring(l.info().Layers.Override, true))})
	want(t, "retiring", fmt.Sprint(l.finish("a", 9)), "[1]")
	l.restart()
	want(t, "after a restart", fmt.Sprint(l.finish("b", 9), l.finish("a", 1)), "[3] [4]")
	l.subscribe(proto.GroupSettings{}, "a", "b")
	want(t, "after a rollback", fmt.Sprint(l.finish("a", 9), l.finish("", 9)), "[] [0 2 5 6]")
}

// Whoever joins a pinned group later, and however, each message is delivered exactly once.
func TestMessagesSetAsideAreRestoredForLaterConsumers(t *testing.T) {
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 0))
		l := openBacklog(t, feature.Level6, Options{residentSlots: -r.IntN(2)}, proto.GroupSettings{Ordered: r.IntN(3) == 0, Fair: r.IntN(3) == 0})
		l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: r.IntN(2) == 0}})
		var ids []proto.MessageID
		send := func() {
			ids = append(ids, l.sendFor(oneOf(r, "a", "b", "c", ""), oneOf(r, 0, 0, 2*time.Second, 9*time.Second)))
		}
		for range 1 + r.IntN(12) {
			send()
		}
		l.subscribe(proto.GroupSettings{}, "a")
		for range 25 {
			switch l.pass(time.Second); r.IntN(14) {
			case 0:
				l.subscribe(proto.GroupSettings{}, oneOf(r, []string{"a", "b"}, []string{"c"}, []string{"a", ""})...)
			case 1:
				l.finish(oneOf(r, "b", "c", ""), 2)
			case 2:
				if ds := l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: oneOf(r, ids...), Visibility: time.Minute}).Deliveries; len(ds) > 0 {
					l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
				}
			case 3:
				l.restart()
			case 4, 5, 6:
				l.finish("a", 1)
			default:
				send()
			}
		}
		l.pass(time.Minute)
		l.subscribe(proto.GroupSettings{}, "")
		l.finish("", 99)
		l.pass(2 * time.Hour)
		want(t, fmt.Sprint("seed ", seed), fmt.Sprint(l.info().Acknowledged, l.lost()), fmt.Sprint(len(ids)))
	}
}

func TestRedrivenMessageThatNobodyReceivesIsParkedAgain(t *testing.T) {
	atLevels5And6(t, proto.GroupSettings{}, "0 parked, [], expired=1", "1 parked, [k0], ", func(l backlogLog) string {
		l.subscribe(proto.GroupSettings{MaxDeliveries: 1, Park: settings.On}, "old")
		l.sendFor("old", 0)
		ds, _ := l.take(1)
		l.settle(proto.Settle{Op: proto.Release}, ds...)
		l.subscribe(proto.GroupSettings{}, "new")
		redrive := &proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1}
		l.do(redrive)
		l.restart()
		l.pass(24 * time.Hour)
		parked := l.info().Parked
		l.do(&proto.Tick{})
		l.restart() // deletes the block
		l.do(redrive)
		_, got := l.take(1)
		return fmt.Sprintf("%d parked, [%s], %s", parked, got, l.lost())
	})
}

func TestSeekBackwardsKeepsAnOlderRetry(t *testing.T) {
	atLevels5And6(t, proto.GroupSettings{}, "k1, skipped=1", "k1 poison0, ", func(l backlogLog) string {
		l.fail(1, time.Hour, time.Minute)
		l.pass(time.Second)
		l.sendFor("", 0)
		l.finish("", 1)
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true, Start: proto.Start{Kind: proto.StartTime, Time: l.now.Wall}})
		l.restart()
		l.pass(time.Minute)
		_, got := l.take(9)
		return got + ", " + l.lost()
	})
}
