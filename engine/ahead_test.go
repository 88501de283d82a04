package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func (l backlogLog) receiveWith(r proto.Receive) proto.Result {
	r.Topic, r.Group, r.Visibility = "t", "g", time.Minute
	return l.do(&r)
}

func TestWhichGroupsReceiveAhead(t *testing.T) {
	var prioritized proto.GroupSettings
	settings.Groups.Find("priorities").Set(&prioritized, settings.Value{N: 1})
	for name, c := range map[string]struct {
		settings    proto.GroupSettings
		concurrency int
		allowed     bool
	}{
		"defaults":              {allowed: true},
		"five deliveries":       {settings: proto.GroupSettings{MaxDeliveries: 5}, allowed: true},
		"four deliveries":       {settings: proto.GroupSettings{MaxDeliveries: 4}},
		"ordered":               {settings: proto.GroupSettings{Ordered: true}},
		"fair":                  {settings: proto.GroupSettings{Fair: true}},
		"priorities":            {settings: prioritized},
		"key concurrency":       {settings: proto.GroupSettings{KeyConcurrency: 100}},
		"concurrency":           {settings: proto.GroupSettings{MaxConcurrency: 100}},
		"a receive's own limit": {concurrency: 100},
		"rate":                  {settings: withRates(proto.GroupSettings{}, "1000/s", 1000, "", 0)},
		"key rate":              {settings: withRates(proto.GroupSettings{}, "", 0, "1000/s", 1000)},
	} {
		l := openBacklog(t, feature.Level11, Options{}, c.settings)
		l.send(proto.HeaderKey, "a", "b", "c")
		r := l.receiveWith(proto.Receive{Max: 1, MaxConcurrency: c.concurrency})
		want(t, name+": invited", len(r.Deliveries) == 1 && r.Count == proto.MoreAhead, c.allowed)
		r = l.receiveWith(proto.Receive{Max: 1, MaxConcurrency: c.concurrency, Ahead: true})
		want(t, name+": delivered ahead", len(r.Deliveries) == 1, c.allowed)
	}
	l := openBacklog(t, feature.Level10, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderKey, "a", "b")
	r := l.receiveWith(proto.Receive{Max: 1})
	want(t, "an invitation at level 10", r.Count, int64(0))
	want(t, "a return at level 10", l.settle(proto.Settle{Op: proto.Return}, r.Deliveries...).Code, errs.BadRequest)
	want(t, "a receive ahead at level 10", l.receiveWith(proto.Receive{Max: 1, Ahead: true}).Code, errs.BadRequest)
}

func TestReceiveAheadLeavesRetries(t *testing.T) {
	l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
	l.fail(2, time.Hour, 0)
	l.send(proto.HeaderKey, "a")
	r := l.receiveWith(proto.Receive{Max: 3, Ahead: true})
	want(t, "deliveries", keysAndOffsets(r.Deliveries), "a2")
	want(t, "an invitation without a backlog", r.Count, int64(0))
	want(t, "retries of a plain receive", len(l.receiveWith(proto.Receive{Max: 3}).Deliveries), 2)
}

func TestReturnedMessagesKeepTheirPlace(t *testing.T) {
	for _, deployment := range []string{"", "d"} {
		for _, ahead := range []bool{false, true} {
			l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
			for range 6 {
				l.sendFor(deployment, 0)
			}
			ds := l.receiveWith(proto.Receive{Max: 3, Deployment: deployment}).Deliveries
			l.settle(proto.Settle{Op: proto.Release}, ds[0])
			l.pass(time.Second)
			l.settle(proto.Settle{Op: proto.Return}, ds[2], ds[1])
			l.restart()
			ds = l.receiveWith(proto.Receive{Max: 3, Deployment: deployment, Ahead: ahead}).Deliveries
			want(t, "deliveries", keysAndOffsets(ds), "k1 k2 k3")
			for _, d := range ds {
				want(t, "delivery count", d.Count, uint32(1))
			}
		}
	}
}

func TestReturnedMessagesSurviveAChangeToOrder(t *testing.T) {
	l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderKey, "a", "a", "b")
	ds, _ := l.take(2)
	l.settle(proto.Settle{Op: proto.Return}, ds...)
	want(t, "the change", l.configure(proto.GroupSettings{Ordered: true}), errs.OK)
	l.restart()
	ds, _ = l.take(3)
	want(t, "deliveries, one for each key", len(ds), 2)
	l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
	l.wantTaken("the key's next", "a1")
}

func TestCancelSaysHowLongAMessageMayStart(t *testing.T) {
	for _, op := range []proto.JobOp{proto.CancelJob, proto.EraseJob} {
		l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
		published := l.send(proto.HeaderKey, "a", "b", "c")
		l.take(2)
		wait := func(i int) time.Duration {
			c := proto.Job{Topic: "t", Group: "g", Op: op, IDs: []proto.MessageID{published.ID(i)}}
			return l.do(&c).RetryAfter
		}
		if d := wait(0); d <= 0 || d > limits.BufferedMax {
			t.Errorf("operation %d: a new lease may start for %s", op, d)
		}
		if d := wait(0); op == proto.CancelJob && d <= 0 {
			t.Error("a repeated cancel does not wait")
		}
		want(t, "an undelivered message", wait(2), time.Duration(0))
		l.pass(limits.BufferedMax)
		want(t, "an old lease", wait(1), time.Duration(0))
	}
}
