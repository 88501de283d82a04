package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestMessageBeforeAGroupsStartIsNotAcknowledged(t *testing.T) {
	for _, create := range []proto.Command{
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartEnd}},
		&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Latest: true},
		&proto.StreamGroup{Op: proto.GroupCreate, Key: "t", Group: "g", ID: proto.StreamIDMax},
	} {
		l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
		ids, _ := l.fail(1, time.Hour, 0)
		l.apply(&proto.GroupDelete{Topic: "t", Group: "g"}, create)
		l.restart()
		want(t, "before the start", l.timelineOf("t", ids[0]).Groups[0].State, proto.StateFinished)
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
		ds, _ := l.take(1)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds[0])
		want(t, "after a seek", l.timelineOf("t", ids[0]).Groups[0].State, proto.StateAcknowledged)
	}
}
