package headroom

import (
	"slices"
	"time"
)

// Status describes the memory that a process holds between large requests. Nodes exchange it. The zero value has no limit.
type Status struct {
	Limit int64 `json:"limit"`
	// Held is the live heap, the stacks and the memory outside the runtime, without what caches can evict.
	Held int64 `json:"held"`
	// Threshold is the value of Held from which the process is Low.
	Threshold int64 `json:"threshold"`
	// Backlog is the part of Held that evicting clients would free.
	Backlog int64 `json:"backlog,omitempty"`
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
	return s.Low() && (s.Room()-s.Backlog <= s.Limit/8 || g.used() > exhaustedAt(s.Limit))
}

// Room returns the memory that is left for a large request.
func (s Status) Room() int64 { return max(Ceiling(s.Limit)-s.Held+s.Backlog, 0) }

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
	// kernelSamples is the interval of guard.readKernel.
	kernelSamples = 5
	// evictSamples pass after a search for backlogged clients that has found too few.
	evictSamples = 10
)

// history belongs to the sampling goroutine.
type history struct {
	live                       [historySamples]int64
	samples                    int
	burstUntil, lastCollection int
	nextEviction               int
	collections                int64
	// backlog is the clients' lowest backlog since the last collection. Held does not show what they have added since.
	backlog int64
}

func (g *guard) sample() {
	h, old := &g.history, g.status.Load()
	evicted := g.evicted.Swap(false)
	if evicted || h.samples%kernelSamples == 0 {
		limit, sockets := g.readKernel()
		g.limit.Store(limit)
		g.sockets.Store(sockets)
	}
	h.samples++
	if g.burst.Swap(false) {
		h.burstUntil = h.samples + burstSamples
	}
	limit := g.limit.Load()
	s := Status{Limit: limit, Threshold: min(max(limit/5*3, g.budget), exhaustedAt(limit))}

	r := g.readRuntime()
	if r.collections != h.collections {
		h.collections, h.lastCollection = r.collections, h.samples
	}
	stale := r.live+g.outside() >= s.Threshold && h.samples-h.lastCollection >= staleSamples
	resized := old != nil && old.Limit != limit // the runtime's soft limit is set after each collection
	if stale || resized || evicted || h.samples == h.burstUntil {
		g.collect()
		h.collections, h.lastCollection = g.readRuntime().collections, h.samples
	}

	if backlog := g.backlog(); backlog < h.backlog || h.lastCollection == h.samples {
		h.backlog = backlog
	}
	s.Held = g.balanceCaches(min(s.Threshold, limit/10*7)) // the collector needs room, however large the budget is
	h.live[(h.samples-1)%historySamples] = s.Held
	if h.samples < h.burstUntil {
		s.Held = slices.Min(h.live[:min(h.samples, historySamples)])
	} else {
		s.Backlog = min(h.backlog, s.Held)
	}
	if s.Low() && h.samples >= h.nextEviction {
		freed := g.relieve(s)
		s.Held, s.Backlog = s.Held-freed, max(s.Backlog-freed, 0)
	}
	if old == nil || *old != s {
		g.status.Store(new(s))
	}
}

// relieve evicts clients if that keeps the process from being Low, or else from being Exhausted.
func (g *guard) relieve(s Status) (freed int64) {
	for _, level := range [...]int64{s.Threshold, exhaustedAt(s.Limit)} {
		freed = g.evict(s.Held - level + 1)
		if freed > 0 {
			return min(freed, s.Held)
		}
	}
	g.history.nextEviction = g.history.samples + evictSamples
	return 0
}
