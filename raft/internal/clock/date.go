package clock

import (
	"slices"
	"time"
)

// DateTolerance is the difference, in milliseconds, up to which two dates count as equal.
const DateTolerance = 100

// Continuous reports whether cluster time has run without a gap since a leader was last serving.
func (c *Clock) Continuous() bool { return c.continuous.Load() }

// Resume records that any gap in cluster time has been counted as downtime.
func (c *Clock) Resume() { c.continuous.Store(true) }

// Date returns this machine's Unix time in milliseconds.
func (c *Clock) Date() int64 { return c.wall().UnixMilli() }

// Bootstrap sets the agreed date for a cluster's first entry. It does nothing once an entry has been applied.
func (c *Clock) Bootstrap(offset int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.applied.Wall == 0 {
		c.applied.Offset, c.applied.Agreed = offset, true
	}
}

// Ahead returns how far the applied wall time is ahead of the date. Wall time stands still for that long.
func (c *Clock) Ahead() time.Duration {
	mono, wall := c.mono(), c.Date()
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Duration(max(c.applied.Wall-c.stampLocked(mono, wall).Wall, 0)) * time.Millisecond
}

// SetBack returns date.State.SetBack.
func (c *Clock) SetBack() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Duration(c.applied.SetBack) * time.Millisecond
}

// Bounds enclose a date's offset from cluster time, in milliseconds.
type Bounds struct{ Low, High int64 }

// Agree returns the latest date that a majority of the voters' clocks has reached, and the earliest
// that a majority has not passed. ok is false without readings from a majority.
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
	return Bounds{lows[len(lows)-majority], highs[majority-1]}, true
}

// Correct returns the offset within b that is nearest to recorded, and whether it differs by more than
// DateTolerance.
func (b Bounds) Correct(recorded int64) (offset int64, differs bool) {
	offset = min(max(recorded, b.Low), b.High)
	return offset, max(offset-recorded, recorded-offset) > DateTolerance
}
