package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

const dayMs = 24 * 3600 * 1000

func TestCorrectionOfSlowClocksIsNoDowntime(t *testing.T) {
	for level, downtime := range map[uint32]int64{feature.Level6: dayMs + 500, feature.Level7: 500} {
		l := openTest(t, Options{})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		for _, wrong := range []int64{-dayMs, -dayMs / 2, 500} {
			l.do(&proto.SetDate{Offset: l.now.Wall - l.now.Cluster + wrong, Outage: true})
			l.checkpoint()
			l.close()
			l.open()
		}
		want(t, "downtime", l.e.shard.Store.Downtime, downtime)
		l.close()
	}
}

func TestResetDateFindsTheJumpAndKeepsSeeksExact(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level6})
	published := map[string]int64{}
	publish := func(body string, wrong int64) {
		l.pass(time.Minute)
		published[body] = l.now.Wall
		l.now.Wall += wrong
		l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, body)})
		l.now.Wall -= wrong
	}
	publish("before", 0)
	publish("wrong", dayMs)
	publish("wrong again", dayMs)
	for range 2 * store.WallStepsMax { // each entry adds a step while wall time stands still
		l.pass(time.Second)
		l.do(&proto.Tick{})
	}
	publish("still", 0)
	l.do(&proto.Level{Level: feature.Level7})
	l.do(&proto.SetDate{Offset: l.now.Wall - l.now.Cluster, Reset: true})
	publish("after", 0)
	l.checkpoint()
	l.close()
	l.open()
	want(t, "wall time", l.e.Stamp().Wall, l.now.Wall)
	want(t, "reached", l.e.shard.Store.Date().Reached, published["wrong"]+dayMs)
	for body, at := range published {
		l.do(&proto.GroupSet{Topic: "t", Group: body, Create: true, Start: proto.Start{Kind: proto.StartTime, Time: at}})
		d := l.do(&proto.Receive{Topic: "t", Group: body, Max: 1, Visibility: time.Minute}).Deliveries
		want(t, "the first message", string(d[0].Body), body)
	}
}

// Retention stands still during an outage, so the date on which a message expires moves. Level 9 keeps its result, for replay.
func TestReportedExpiryMovesWithAnOutage(t *testing.T) {
	for _, c := range []struct {
		level         uint32
		outage, moved int64
	}{
		{feature.Level9, dayMs, 0},
		{feature.Level10, dayMs, dayMs},
		{feature.Level10, proto.DateSkewMax, 0},
	} {
		l := openBacklog(t, c.level, Options{}, proto.GroupSettings{})
		expiry := l.now.Wall + time.Hour.Milliseconds() + c.moved
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour}, {Retention: time.Hour, Delay: time.Minute}}})
		l.restart()
		l.now.Wall += c.outage
		l.do(&proto.Tick{})
		a, err := l.e.Query(proto.Query{Kind: proto.QueryDelayed, Topic: "t", Max: 1})
		if err != nil {
			t.Fatal(err)
		}
		want(t, "while it is delayed", a.Messages[0].ExpiresAt, expiry)
		l.elapse(time.Minute)
		ds, _ := l.take(2)
		want(t, "deliveries", len(ds), 2)
		for _, d := range ds {
			want(t, "in a delivery", d.ExpiresAt, expiry)
			want(t, "in a refused extension", l.settle(proto.Settle{Op: proto.Extend, Visibility: time.Hour}, d).ExpiresAt, expiry)
		}
	}
}
