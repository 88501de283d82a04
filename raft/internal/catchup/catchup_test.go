package catchup

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/progress"
)

func TestOldest(t *testing.T) {
	const mib = 1 << 20
	now := time.Unix(1000, 0)
	// Each entry has 1 MiB.
	l := Limits{First: 100, Last: 1000, Entries: 1 << 20, Room: 1 << 40}
	l.Bytes = func(after uint64) int64 { return int64(l.Last-after) * mib }
	var tracker Tracker
	n3 := Member{ID: "n3"}
	check := func(what string, want uint64) {
		t.Helper()
		tracker.Observe(now, l.First, []Member{{ID: "n2", At: now, Applied: l.Last, InSync: true}, n3})
		if got, _ := tracker.Oldest(now, l); got != want {
			t.Errorf("%s: kept from %d, want %d", what, got, want)
		}
	}
	check("after this node's start, a member that has not reported", 100)
	l.First = 101
	check("the same once the log has been cut", 1000)

	n3.At, n3.Applied, n3.InSync = now, 900, true
	check("a member in sync", 900)
	l.First, n3.Applied = 900, 897
	check("a member that has restarted", 900)
	l.Last = 900 + 129
	check("a member that has just reported", 900)
	now = now.Add(absentAfter)
	for _, c := range []struct{ live, kept int64 }{{1, 128}, {100, 300}, {10_000, 4096}} {
		l.Live, l.Last = c.live*mib, 900+uint64(c.kept)
		check("an absent member at the limit", 900)
		l.Last++
		check("beyond it", l.Last)
	}
	l.Live = mib

	n3.At, n3.Applied, n3.InSync, l.Last = now, 901, false, 20_000
	check("a member that makes progress", 901)
	if from := tracker.ReplayFrom("n3"); from != 900 {
		t.Errorf("its replay began at %d", from)
	}
	l.Room = l.Bytes(901) - 1
	check("without room", l.Last)
	l.Room, l.Entries = 1<<40, 10_000
	check("with too many entries", l.Last)
	l.Entries, now = 1<<20, now.Add(stuckAfter)
	n3.At = now
	check("a member that is stuck", l.Last)

	l.First, n3.Applied = 5000, 902
	check("a member behind the log", l.Last)
	for done := range int64(5) {
		now = now.Add(stuckAfter - time.Second)
		n3.At, n3.Install = now, Install{6000, progress.CatchUp{Step: progress.Copy, Done: done}}
		check("while it installs a snapshot", 6000)
	}
	n3.Applied, n3.Install = 6500, Install{}
	check("afterwards", 6500)
	if from := tracker.ReplayFrom("n3"); from != 6000 {
		t.Errorf("its replay began at %d", from)
	}

	tracker.Observe(now, l.First, nil)
	if index, ok := tracker.Oldest(now, l); ok {
		t.Errorf("kept from %d for a removed member", index)
	}
}
