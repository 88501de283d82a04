package repair

import (
	"testing"
	"time"

	"tercet.dev/tercet/raft/repairlog"
)

func TestSchedule(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration, damaged int) repairlog.Record {
		return repairlog.Record{LastScrub: repairlog.Scrub{Started: now.Add(-d), Damaged: damaged}}
	}
	for _, c := range []struct {
		record repairlog.Record
		least  time.Duration
	}{
		{repairlog.Record{}, retryAfter},
		{ago(time.Hour, 0), 23 * time.Hour},
		{ago(0, 1), time.Hour},
		{ago(-1000*time.Hour, 0), interval},
	} {
		if wait := due(c.record, now); wait < c.least || wait >= c.least+spread {
			t.Errorf("%+v: waits %v", c.record.LastScrub, wait)
		}
	}
}
