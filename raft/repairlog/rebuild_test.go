package repairlog

import (
	"testing"
	"time"
)

func TestWhatEndsARebuild(t *testing.T) {
	earlier, later := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	for name, k := range map[string]struct {
		event func(*Journal)
		ends  bool
	}{
		"a new store":        {func(j *Journal) { j.Add(Repair{Kind: Store}) }, true},
		"a new log":          {func(j *Journal) { j.Add(Repair{Kind: Log}) }, true},
		"another repair":     {func(j *Journal) { j.Add(Repair{Kind: Payload}) }, false},
		"a clean pass":       {func(j *Journal) { j.SetScrub(Scrub{Started: later, Finished: later}) }, true},
		"a resumed pass":     {func(j *Journal) { j.SetScrub(Scrub{Started: earlier, Finished: later}) }, false},
		"a pass with damage": {func(j *Journal) { j.SetScrub(Scrub{Started: later, Finished: later, Damaged: 1}) }, false},
	} {
		j := Open(nil, func([]byte) error { return nil })
		j.BeginRebuild("damage")
		k.event(j)
		if (j.Record().Rebuild == Rebuild{}) != k.ends {
			t.Errorf("after %s: %+v", name, j.Record().Rebuild)
		}
	}
}
