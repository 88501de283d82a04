package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
)

func TestMessageBeforeAGroupsStartIsNotAcknowledged(t *testing.T) {
	for _, create := range []Command{
		&GroupSet{Topic: "t", Group: "g", Create: true, Start: Start{Kind: StartEnd}},
		&Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Latest: true},
		&StreamGroup{Op: GroupCreate, Key: "t", Group: "g", ID: StreamIDMax},
	} {
		l := openBacklog(t, feature.Max, Options{}, GroupSettings{})
		ids, _ := l.fail(1, time.Hour, 0)
		l.apply(&GroupDelete{Topic: "t", Group: "g"}, create)
		l.restart()
		want(t, "before the start", l.storyOf("t", ids[0]).Groups[0].State, StateFinished)
		l.do(&GroupSet{Topic: "t", Group: "g", Seek: true})
		ds, _ := l.take(1)
		l.settle(Settle{Op: Acknowledge}, ds[0])
		want(t, "after a seek", l.storyOf("t", ids[0]).Groups[0].State, StateAcknowledged)
	}
}
