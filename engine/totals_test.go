package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// TestTotals: figures of more topics than are looked at in one go.
func TestTotals(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	const topics = 2*topicsPerLock + 10
	for i := range topics {
		topic := fmt.Sprint("t", i)
		l.apply(&proto.Publish{Topic: topic, Messages: []proto.NewMessage{{Body: []byte("a"), Retention: time.Hour}, {Body: []byte("b"), Retention: time.Hour},
			{Body: []byte("c"), Retention: time.Hour, Delay: time.Minute}}}, &proto.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Minute}, &proto.Receive{Topic: topic, Group: "h", Max: 2, Visibility: time.Second})
	}
	l.pass(time.Second)
	l.apply(&proto.Tick{})
	got := l.e.Totals()
	want := proto.Totals{Topics: topics, Groups: 2 * topics, Ready: topics, Inflight: topics, Waiting: 2 * topics, Delayed: topics, OldestAt: testStart.Wall}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// TestBacklogBehindRetiredDeployment: messages that a retired deployment left unread hold the group's cursor back. What other deployments
// have received since is no backlog, however much it is.
func TestBacklogBehindRetiredDeployment(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.apply(&proto.Init{ClusterID: "c", Level: feature.Max})
	publish := func(deployment string) proto.Command {
		return &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Deployment: deployment, Body: []byte("m")}}}
	}
	serve := func(n int, also ...proto.Command) {
		for range n {
			r := l.apply(append([]proto.Command{publish("new"), &proto.Receive{Topic: "t", Group: "g", Deployment: "new", Max: 1, Visibility: time.Minute}}, also...)...)
			l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{r[1].Deliveries[0].Receipt}})
		}
	}
	backlog := func(exact, tolerance int64) {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g"})
		if err != nil {
			t.Fatal(err)
		}
		for what, got := range map[string]uint64{"totals": l.e.Totals().Ready, "group": a.Groups[0].Ready} {
			if store.Distance(int64(got), exact) > tolerance {
				t.Errorf("%s: backlog %d, want %d", what, got, exact)
			}
		}
	}
	l.apply(publish("old"), publish("old"), publish("old"))
	serve(10)
	backlog(3, 0)
	serve(2 * group.SkipsMax)
	backlog(3, 0)
	serve(1000, publish("unread")) // beyond the blocks that are counted
	l.apply(publish("new"))
	backlog(1004, 150)
}
