package hostclock

import (
	"testing"
	"time"
)

func TestSleepCountsAndAStepOfTheDateDoesNot(t *testing.T) {
	var awake, slept, stepped time.Duration
	calls := 0
	m := newSleepMeter(func() (time.Duration, error) {
		calls++
		return 100*time.Hour + awake + slept, nil
	}, func() time.Duration { return awake })
	for _, e := range []struct{ sleep, step time.Duration }{{}, {sleep: 8 * time.Hour}, {step: time.Hour}, {time.Minute, -2 * time.Hour}} {
		slept, stepped = slept+e.sleep, stepped+e.step
		for range 10 {
			awake += time.Second
			if got := m.total(slept + stepped); got != slept {
				t.Fatalf("after %+v: %v, want %v", e, got, slept)
			}
		}
	}
	if calls != 4 {
		t.Errorf("%d system calls, want one at the start and one for each change", calls)
	}
}

func TestSystemHasTheContinuousClock(t *testing.T) {
	if at, err := readContinuous(); err != nil || at <= 0 {
		t.Fatal(at, err)
	}
}
