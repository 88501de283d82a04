package headroom

import (
	"slices"
	"time"
)

// Status describes the memory that a process holds between large requests. Nodes exchange it. The zero value has no limit.
type Status struct {
	Limit int64 `json:"limit"`
	// Held is the live heap and the stacks.
	Held int64 `json:"held"`
	// Threshold is the value of Held from which the process is Low.
	Threshold int64 `json:"threshold"`
}

// Current returns the process's latest status.
func Current() Status {
	if g := process.Load(); g != nil {
		return *g.status.Load()
	}
	return Status{}
}

// Crowded reports whether clients should keep no more memory, so that they cannot make the process Exhausted. It never waits for a
// collection: Held lags by one, so near the ceiling garbage counts too.
func Crowded() bool {
	g := process.Load()
	if g == nil {
		return false
	}
	s := g.status.Load()
	return s.Low() && (s.Room() <= s.Limit/8 || g.read().used > exhaustedAt(s.Limit))
}

// Room returns the memory that is left for a large request.
func (s Status) Room() int64 { return max(Ceiling(s.Limit)-s.Held, 0) }

// Low reports whether the process should take on nothing that stays in memory.
func (s Status) Low() bool { return s.Limit > 0 && s.Held >= s.Threshold }

// Exhausted reports whether the process should take on no data at all.
func (s Status) Exhausted() bool { return s.Limit > 0 && s.Held >= exhaustedAt(s.Limit) }

func exhaustedAt(limit int64) int64 { return Ceiling(limit) - limit/20 }

const (
	sampleEvery = 100 * time.Millisecond
	// For burstSamples after a large request, Held is the lowest of historySamples. The request then causes no refusal of others.
	burstSamples, historySamples = 50, 300
	// staleSamples without a collection force one if memory is scarce, so that a deletion shows on an idle node too.
	staleSamples = 40
)

// history belongs to the sampling goroutine.
type history struct {
	live                       [historySamples]int64
	samples                    int
	burstUntil, lastCollection int
	collections                int64
}

func (g *guard) sample() {
	h, r := &g.history, g.read()
	// Caches that the operator has sized must not count as a shortage.
	s := Status{Limit: g.limit, Threshold: min(max(g.limit/5*3, g.budget), exhaustedAt(g.limit))}
	if h.samples++; g.burst.Swap(false) {
		h.burstUntil = h.samples + burstSamples
	}
	if h.samples == h.burstUntil || r.live >= s.Threshold && h.samples-h.lastCollection >= staleSamples {
		g.collect()
		r = g.read()
	}
	if r.collections != h.collections {
		h.collections, h.lastCollection = r.collections, h.samples
	}
	if h.live[(h.samples-1)%historySamples], s.Held = r.live, r.live; h.samples < h.burstUntil {
		s.Held = slices.Min(h.live[:min(h.samples, historySamples)])
	}
	if old := g.status.Load(); old == nil || *old != s {
		g.status.Store(new(s))
	}
}
