package engine

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestNoAckDeliversOnlyARestThatItsGroupCanTakeBack(t *testing.T) {
	for free, want := range []int{3, 6} {
		l := openTest(t, Options{})
		defer l.close()
		l.do(&proto.Init{ClusterID: "c", Level: feature.Level7})
		l.e.shard.Groups.ValkeyMax = 1 + free
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true})
		var ids []proto.StreamID
		for i := range uint64(7) {
			ids = append(ids, sid(i+1, 0))
			l.add("s", ids[i], "f", strings.Repeat("v", 1<<20))
		}
		l.do(readNewOf("s", "other", 1))
		read := readNewOf("s", "c", 0)
		read.RestMiB = 16
		read.NoAck = true
		if r := l.do(read); r.Given() != want {
			t.Errorf("with %d free leases: %d entries, want %d: %v", free, r.Given(), want, r.Code)
		}
		undo := &proto.StreamNack{Key: "s", Group: "g", IDs: ids[4:], Mode: proto.NackSilent, RetryCount: -1, Force: true}
		if back := l.do(undo).Count; int(back) != want-3 {
			t.Errorf("with %d free leases: %d entries were taken back", free, back)
		}
	}
}
