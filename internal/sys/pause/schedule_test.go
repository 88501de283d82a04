package pause

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// simulate passes each of 12 points once a second for an hour. It returns each one's total pause, and the longest.
func simulate(seed string) (totals []time.Duration, longest time.Duration) {
	for i := range 12 {
		s, name, total := schedule{seed: seed}, fmt.Sprint(i), time.Duration(0)
		for now := time.Unix(0, 0); now.Unix() < 3600; {
			d, _ := s.next(name, now)
			now, total, longest = now.Add(d+time.Second), total+d, max(longest, d)
		}
		totals = append(totals, total)
	}
	return totals, longest
}

func TestSeedDecidesThePauses(t *testing.T) {
	totals, longest := simulate("1")
	if slices.Min(totals) != 0 || slices.Max(totals) > 2*time.Hour/restFactor || longest < 1500*time.Millisecond {
		t.Errorf("the points paused for %v in all, and at most %v at once", totals, longest)
	}
	if again, _ := simulate("1"); !slices.Equal(again, totals) {
		t.Error("one seed gives different pauses")
	}
	if other, _ := simulate("2"); slices.Equal(other, totals) {
		t.Error("two seeds give the same pauses")
	}
	if _, longest := simulate(""); longest != 0 {
		t.Errorf("a pause of %v without a seed", longest)
	}
}

func TestBurstHoldsSomePointsUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const points = 30
		s := schedule{seed: "1"}
		var passed atomic.Int32
		s.beginBurst()
		for i := range points {
			go func() {
				s.point(fmt.Sprint(i))
				passed.Add(1)
			}()
		}
		time.Sleep(burstMax / 2)
		during := passed.Load()
		s.endBurst()
		time.Sleep(2 * resumeMax)
		if during == 0 || during == points || passed.Load() != points {
			t.Errorf("of %d points, %d passed during the burst and %d in all", points, during, passed.Load())
		}
	})
}
