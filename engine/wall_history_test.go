package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// TestDatesSurviveAnOutage: cluster time stands still while no node runs. When a message was leased and parked stays what it was, and
// filters by that time select the same messages.
func TestDatesSurviveAnOutage(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{}, proto.GroupSettings{MaxDeliveries: 1, Park: settings.On})
	released, _ := l.fail(1, 0, 0)
	expired, _ := l.fail(1, 0, -1)
	l.pass(time.Minute)
	l.apply(&proto.Tick{})

	l.restart()
	l.now.Wall += time.Hour.Milliseconds()
	l.pass(time.Second)
	restarted := l.now.Wall
	later, _ := l.fail(1, 0, 0)
	for i := range 2 * store.WallStepsMax { // jitter, as changes of the leader bring it
		l.pass(time.Second)
		l.now.Wall += int64(10 - 20*(i%2))
		l.apply(&proto.Tick{})
	}
	l.restart()
	want(t, "steps", len(l.e.shard.Store.Walls), store.WallStepsMax)

	parked, err := l.e.Query(proto.Query{Kind: proto.QueryParked, Topic: "t", Group: "g", Max: 10})
	if err != nil {
		t.Fatal(err)
	}
	for i, c := range []struct {
		id             proto.MessageID
		leased, parked int64
	}{{released[0], testStart.Wall, testStart.Wall}, {expired[0], testStart.Wall, testStart.Wall + 1000}, {later[0], restarted, restarted}} {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: c.id})
		if err != nil {
			t.Fatal(err)
		}
		s := a.Timeline.Groups[0]
		want(t, "leased, parked, listed", fmt.Sprint(s.LeasedAt, s.ParkedAt, parked.Parked[i].ParkedAt), fmt.Sprint(c.leased, c.parked, c.parked))
	}
	since := proto.ParkedFilter{Since: testStart.Wall + (30 * time.Minute).Milliseconds()}
	want(t, "dropped since", l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 10, Filter: since}).Count, 1)
}
