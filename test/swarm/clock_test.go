package swarm

import (
	"sync/atomic"
	"time"
)

// A clock bounds cluster time, which is real time less outages plus the advances.
type clock struct {
	origin time.Time
	// begun sums all advances, ended those that can no longer take effect, and done the confirmed ones.
	begun, ended, done atomic.Int64
}

// An instant is a reading of the clock.
type instant struct{ real, begun, ended, done time.Duration }

func (c *clock) now() instant {
	return instant{
		ended: time.Duration(c.ended.Load()), done: time.Duration(c.done.Load()),
		begun: time.Duration(c.begun.Load()), real: time.Since(c.origin),
	}
}

// atMost and atLeast bound the cluster time since an instant. Deadlines are rounded to milliseconds.
func (c *clock) atMost(since instant) time.Duration {
	now := c.now()
	return now.real - since.real + now.begun - since.ended + 10*time.Millisecond
}

func (i instant) atLeast(since instant) time.Duration {
	return i.done - since.done - (since.begun - since.ended)
}

func seconds[N int | uint64](n N) time.Duration { return time.Duration(n) * time.Second }
