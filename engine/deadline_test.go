package engine

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

// The two clocks of a stamp are rounded separately. Level 5 keeps its result, for replay.
func TestEqualDeadlineIsNeitherGreaterNorLess(t *testing.T) {
	for level, accepted := range map[uint32]int64{feature.Level5: 1, feature.Level6: 0} {
		l := openTest(t, Options{})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: level})
		at := proto.Deadline{Set: true, Absolute: true, Ms: l.now.Wall + 60_000}
		l.do(&proto.StringSet{Key: "k", Value: []byte("v"), By: at})
		l.now.Cluster++
		want(t, "GT", replyOf(t, l.do(callOf(fmt.Sprint("pexpireat k ", at.Ms, " gt"))).Stream.Value).Int, accepted)
		l.now.Wall += 2
		want(t, "LT", l.do(&proto.KeyExpire{Key: "k", By: at, When: proto.IfLess}).Count, accepted)
		l.close()
	}
}

func TestDowntimeIsStoredAndScheduled(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level6})
	l.do(callOf("setex k 100 v"))
	l.now.Wall += 99_500
	for range 2 { // a repeated command counts once
		l.do(&proto.SetDate{Offset: l.now.Wall - l.now.Cluster, Outage: true})
		l.checkpoint()
		l.close()
		l.open()
	}
	l.do(&proto.Tick{})
	want(t, "PTTL", replyOf(t, l.ask(*readOf("pttl k")).Value).Int, 500)
	next, _ := l.e.NextTick()
	want(t, "the next sweep", next, l.now.Cluster+500)
}
