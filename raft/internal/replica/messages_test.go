package replica

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/notify"
)

// A subscription that begins during a partition skips the entries up to the next commit index that it hears of.
// Some of those may be newer than the subscription.
func TestSkippedMessagesAreReportedOnce(t *testing.T) {
	var r Replica
	missed := 0
	r.OnMissed(func(string) { missed++ })
	r.OnMessages(func(uint64, []notify.Message) {})
	expect := func(after string, want int) {
		t.Helper()
		if missed != want {
			t.Fatalf("%d reports after %s, want %d", missed, after, want)
		}
	}
	message := &proto.Effects{Messages: make([]notify.Message, 1)}
	r.horizon.LeaderCommitted(3)
	r.reportMessages(3, message)
	expect("a message", 0)
	r.CutOff()
	expect("a partition", 1)

	horizon := r.Horizon()
	r.horizon.LeaderCommitted(0)
	r.horizon.LeaderCommitted(9)
	if horizon.Load() != 9 {
		t.Errorf("the subscription begins after entry %d, want 9", horizon.Load())
	}
	r.reportMessages(7, new(proto.Effects))
	expect("an entry without messages", 1)
	r.reportMessages(8, message)
	r.reportMessages(9, message)
	expect("two skipped messages", 2)

	r.CutOff()
	r.Horizon()
	r.horizon.LeaderCommitted(12)
	r.reportMessages(12, message)
	expect("another partition and its last entry", 4)
}
