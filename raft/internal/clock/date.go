package clock

import (
	"math"
	"slices"
)

// DateTolerance is the difference, in milliseconds, up to which two dates count as equal.
const DateTolerance = 100

// Continuous reports whether cluster time has run without a gap since a leader was last serving.
func (c *Clock) Continuous() bool { return c.continuous.Load() }

// Resume records that any gap in cluster time has been counted as downtime.
func (c *Clock) Resume() { c.continuous.Store(true) }

// Date returns this node's own Unix time in milliseconds. Unlike Now, it ignores other nodes' stamps.
func (c *Clock) Date() int64 {
	if c.virtual {
		return c.Now().Wall
	}
	return c.wall().UnixMilli()
}

// Bounds enclose a date's offset from cluster time, in milliseconds.
type Bounds struct{ Low, High int64 }

// Agree returns the latest date that a majority of the voters' clocks has reached, and the earliest
// that a majority has not passed. ok is false without readings from a majority.
//
// A single voter gives no upper bound. If it could lower the date by starting with a slow clock, its
// next start would take the correction for downtime.
func Agree(readings []Bounds, voters int) (agreed Bounds, ok bool) {
	majority := voters/2 + 1
	if len(readings) < majority {
		return Bounds{}, false
	}
	var lows, highs []int64
	for _, r := range readings {
		lows, highs = append(lows, r.Low), append(highs, r.High)
	}
	slices.Sort(lows)
	slices.Sort(highs)
	if agreed = (Bounds{lows[len(lows)-majority], highs[majority-1]}); voters == 1 {
		agreed.High = math.MaxInt64
	}
	return agreed, true
}

// Correct returns the offset within b that is nearest to recorded, and whether it differs by more than
// DateTolerance.
func (b Bounds) Correct(recorded int64) (offset int64, differs bool) {
	offset = min(max(recorded, b.Low), b.High)
	return offset, max(offset-recorded, recorded-offset) > DateTolerance
}
