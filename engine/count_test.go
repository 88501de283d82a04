package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// TestCountsAreLive: messages that expire or are deleted behind a longer-lived one are not counted.
func TestCountsAreLive(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		l.apply(&proto.Level{Level: feature.Level3})
		const entries, each = 50, 200 // more than two chunks of offsets
		var last proto.Published
		for range entries {
			batch := messages(time.Minute, make([]string, each)...)
			batch[0].Retention = time.Hour
			last = l.do(&proto.Publish{Topic: "t", Messages: batch}).Published
		}
		l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DepthMax: entries + 1}})
		l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour})
		l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: last.ID(1), Visibility: time.Second})
		check := func(stored, ready uint64) {
			t.Helper()
			again()
			a, err := l.e.Query(proto.Query{Kind: proto.QueryTopic, Topic: "t"})
			if err == nil {
				a, err = proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
			}
			g, gerr := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g"})
			if err != nil || gerr != nil {
				t.Fatal(err, gerr)
			}
			want(t, "stored", a.Topics[0].Next-a.Topics[0].First-a.Topics[0].Dead, stored)
			want(t, "ready", g.Groups[0].Ready, ready)
			want(t, "ready in total", l.e.Totals().Ready, ready)
		}
		publish := func() errs.Code { return l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "x")}).Code }
		check(entries*each, entries*each-2)
		want(t, "publish above the depth", publish(), errs.TopicFull)

		l.pass(2 * time.Minute)
		l.apply(&proto.Tick{})
		check(entries, entries-1)
		want(t, "publish up to the depth", publish(), errs.OK)
		want(t, "publish above the depth", publish(), errs.TopicFull)

		l.do(&proto.StreamDelete{Key: "t", IDs: []proto.StreamID{last.Stream}})
		check(entries, entries-1)
		want(t, "publish after a deletion", publish(), errs.OK)
	})
}

// TestDepthAtLevelTwo: while released nodes may be members, a publish is refused as they refuse it, and they can decode every response.
func TestDepthAtLevelTwo(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.apply(&proto.Init{ClusterID: "c", Level: feature.Level2}, &proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DepthMax: 2}},
		&proto.Publish{Topic: "t", Messages: append(messages(time.Hour, "long"), messages(time.Second, "short")...)})
	l.pass(time.Minute)
	want(t, "publish", l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "x")}).Code, errs.TopicFull)
	a, err := l.e.Query(proto.Query{Kind: proto.QueryTopic, Topic: "t"})
	if err != nil || a.Topics[0].Dead != 0 {
		t.Errorf("%+v, %v", a.Topics, err)
	}
}
