// Package hostclock reads the machine's clocks, from which a node derives cluster time and the date.
package hostclock

import (
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// OffsetVariable names the environment variable with which tests give a process a wrong date. Its value is a duration.
const OffsetVariable = "TERCET_TEST_CLOCK_OFFSET"

var (
	offset, _ = time.ParseDuration(os.Getenv(OffsetVariable)) // zero if it is unset
	origin    = time.Now()
	sleep     = newSleepMeter(readContinuous, func() time.Duration { return time.Since(origin) })
)

// Wall returns the machine's date.
func Wall() time.Time { return time.Now().Add(offset) }

// Monotonic returns a time for measuring intervals. Unlike Go's monotonic clock, it advances while the machine sleeps.
func Monotonic() time.Time {
	now := time.Now()
	return now.Add(sleep.total(time.Duration(now.UnixNano()-origin.UnixNano()) - now.Sub(origin)))
}

func readContinuous() (time.Duration, error) {
	var t unix.Timespec
	err := unix.ClockGettime(continuousClock, &t)
	return time.Duration(t.Nano()), err
}

// leadTolerance is how far the wall clock may move against Go's monotonic clock before sleep is measured again.
const leadTolerance = 10 * time.Millisecond

// sleepMeter measures how long the machine has slept: the difference between a clock that counts sleep and one that does not.
type sleepMeter struct {
	continuous func() (time.Duration, error)
	awake      func() time.Duration
	// initial is an upper bound of that difference at the start.
	initial time.Duration

	mu          sync.Mutex // serialises measurements
	lead, slept atomic.Int64
}

func newSleepMeter(continuous func() (time.Duration, error), awake func() time.Duration) *sleepMeter {
	before := awake()
	at, err := continuous()
	if err != nil {
		continuous = func() (time.Duration, error) { return 0, err }
	}
	return &sleepMeter{continuous: continuous, awake: awake, initial: at - before}
}

// total returns a lower bound of the sleep so far, which never decreases. lead is how much the wall clock has gained on Go's monotonic
// clock. Sleep changes it, so the system call is needed only after a change.
func (m *sleepMeter) total(lead time.Duration) time.Duration {
	if (lead - time.Duration(m.lead.Load())).Abs() > leadTolerance {
		m.mu.Lock()
		defer m.mu.Unlock()
		if at, err := m.continuous(); err == nil {
			m.slept.Store(max(m.slept.Load(), int64(at-m.awake()-m.initial)))
		}
		m.lead.Store(int64(lead))
	}
	return time.Duration(m.slept.Load())
}
