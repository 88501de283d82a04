// Package headroom tells whether the process can allocate more without reaching its memory limit.
//
// It measures the Go runtime instead of adding up estimates, so it counts everything: state, caches, requests and connections. Its answers
// differ between nodes, and must never decide how a committed entry is applied.
package headroom

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// Step is how much a request may allocate without asking. The margin above the ceiling covers that.
const Step = 4 << 20

// guard watches one limit. A nil guard has no limit.
type guard struct {
	limit, budget int64
	read          func() reading
	collect       func()

	// granting guards the last large grant, which a measurement may not show until settled.
	granting sync.Mutex
	granted  int64
	settled  time.Time

	// claimed is the memory that Claim is waiting for.
	claimed atomic.Int64

	collecting sync.Mutex
	// burst is set by a large request, until the next sample.
	burst   atomic.Bool
	status  atomic.Pointer[Status]
	history history
}

var process atomic.Pointer[guard]

// Watch sets the process's limit, and samples its memory until stop is called. budget is what its caches and buffers may take.
func Watch(limit, budget int64) (stop func()) {
	g := &guard{limit: limit, budget: budget, read: read, collect: runtime.GC}
	g.sample()
	process.Store(g)
	done := make(chan struct{})
	go func() {
		for tick := time.Tick(sampleEvery); ; {
			select {
			case <-tick:
				g.sample()
			case <-done:
				return
			}
		}
	}()
	return func() {
		process.CompareAndSwap(g, nil)
		close(done)
	}
}

// Ceiling returns how much of a limit the Go runtime may use. The rest is for the program's code, the kernel's buffers and small requests.
func Ceiling(limit int64) int64 { return limit - limit/20 - min(limit/10, 48<<20) }

// Fits reports whether n more bytes fit below the ceiling. If memory is scarce, it collects garbage and may wait for settleTime. Ask just
// before allocating, and include the copies that cannot be refused later.
func Fits(n int64) bool { return process.Load().grant(n) }

// settleTime is how long a request has to allocate what it was granted, before the same memory is offered to another.
const settleTime = 300 * time.Millisecond

func (g *guard) grant(n int64) bool {
	if g == nil || n == 0 {
		return g.fits(n)
	}
	g.granting.Lock()
	defer g.granting.Unlock()
	claimed := g.claimed.Load()
	// A request that grows asks for a little more each time, and must not wait for itself.
	grows := n >= g.granted && n <= g.granted+4*Step
	if wait := time.Until(g.settled); wait > 0 && !grows && g.read().used+g.granted+n+claimed > Ceiling(g.limit) {
		time.Sleep(wait)
	}
	ok := g.fits(n + claimed)
	if ok {
		g.passing(n)
	}
	if now := time.Now(); ok && g.large(n) && (n >= g.granted || now.After(g.settled)) {
		g.granted, g.settled = n, now.Add(settleTime)
	}
	return ok
}

// Passing says that n bytes belong to a large request, so that Status does not count them as held. Fits implies it.
func Passing(n int64) { process.Load().passing(n) }

func (g *guard) passing(n int64) {
	if g != nil && g.large(n) {
		g.burst.Store(true)
	}
}

func (g *guard) large(n int64) bool { return n >= g.limit/16 }

// MakeRoom precedes an allocation that cannot be refused. The runtime would otherwise put it on top of the garbage.
func MakeRoom(n int) {
	if n >= Step {
		process.Load().fits(int64(n))
	}
}

func (g *guard) fits(n int64) bool {
	if g == nil {
		return true
	}
	room := Ceiling(g.limit) - n
	if room < 0 {
		return false
	}
	if g.read().used <= room {
		return true
	}
	g.collecting.Lock()
	defer g.collecting.Unlock()
	if g.read().used <= room {
		return true
	}
	g.collect()
	return g.read().used <= room-g.limit/64 // without slack, each further step would need a collection
}

// reading is the runtime's memory at one moment.
type reading struct {
	// used includes garbage. live has the heap as of the last collection.
	used, live  int64
	collections int64
}

var samples = sync.Pool{New: func() any {
	return &[...]metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"}}
}}

var peak atomic.Int64

func read() reading {
	s := samples.Get().(*[6]metrics.Sample)
	defer samples.Put(s)
	metrics.Read(s[:])
	at := func(i int) int64 { return int64(s[i].Value.Uint64()) }
	r := reading{used: at(0) - at(1) - at(2), live: at(3) + at(4), collections: at(5)}
	for p := peak.Load(); p < r.used && !peak.CompareAndSwap(p, r.used); {
		p = peak.Load()
	}
	return r
}

// Used returns the bytes that the runtime has allocated, garbage included, and the most that any measurement has found.
func Used() (now, most int64) {
	now = read().used
	return now, peak.Load()
}
