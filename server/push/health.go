package push

import (
	"math/bits"
	"time"
)

const (
	// healthWindow is the number of recent results kept. healthSample is the minimum number for the failure rate to count.
	healthWindow = 50
	healthSample = 20
	// failingStreak failures in a row make an endpoint failing, and recoveryStreak successes healthy again.
	failingStreak  = 10
	recoveryStreak = 5
	// healthExpiry is how long the results are kept after the last one. It exceeds the longest backoff between retries.
	healthExpiry = time.Hour
)

// health holds the results of an endpoint's latest requests, for reporting only. Unlike the circuit breaker, it counts every failure.
type health struct {
	// failures is a bitmap of the last count results, with the newest in the lowest bit. A set bit is a failure.
	failures uint64
	count    int
	at       time.Time
}

func (h *health) note(failed bool, now time.Time) {
	*h = h.asOf(now)
	h.failures, h.count, h.at = h.failures<<1&(1<<healthWindow-1), min(h.count+1, healthWindow), now
	if failed {
		h.failures |= 1
	}
	if bits.TrailingZeros64(h.failures) >= recoveryStreak && 2*h.failed() > h.count {
		h.failures, h.count = 0, recoveryStreak
	}
}

func (h *health) asOf(now time.Time) health {
	if now.Sub(h.at) > healthExpiry {
		return health{}
	}
	return *h
}

func (h *health) failed() int { return bits.OnesCount64(h.failures) }

func (h *health) failing() bool {
	return bits.TrailingZeros64(^h.failures) >= failingStreak || h.count >= healthSample && 2*h.failed() > h.count
}
