package schedule

import (
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

// The date jumps ahead, runs for ten minutes, and is reset. Each later tick is then published exactly once.
func TestRewindRepeatsAndOmitsNoTick(t *testing.T) {
	start := at(day + "00:00:30Z")
	for _, missed := range []string{wire.MissedOnce, wire.MissedAll, wire.MissedSkip} {
		for _, jump := range []time.Duration{5 * time.Minute, time.Hour, 24 * time.Hour} {
			r := &record{Cron: "* * * * *", Timezone: "UTC", Missed: missed, Cursor: start}
			published := map[int64]int{}
			run := func(from, to time.Time) {
				c, err := r.calendar()
				if err != nil {
					t.Fatal(err)
				}
				for now := from; !now.After(to); now = now.Add(time.Minute) {
					for due := r.pending(c, now); !due.After(now); due = r.pending(c, now) {
						published[due.Unix()]++
						r.Cursor, r.LastDue = due, due
					}
				}
			}
			reset, end := start.Add(10*time.Minute), start.Add(jump+time.Hour)
			run(start.Add(jump), reset.Add(jump))
			if err := r.rewind(reset, latest(reset, start.Add(jump))); err != nil {
				t.Fatal(err)
			}
			run(reset, end)
			for tick := reset.Add(30 * time.Second); tick.Before(end); tick = tick.Add(time.Minute) {
				if n := published[tick.Unix()]; n != 1 {
					t.Fatalf("missed %s, %v ahead: %d messages for %v", missed, jump, n, tick)
				}
			}
		}
	}
}
