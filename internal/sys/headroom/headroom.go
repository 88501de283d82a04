// Package headroom tells whether the process can allocate more without reaching its memory limit.
//
// It measures the Go runtime instead of adding up estimates, and adds the memory outside the runtime and the outstanding grants. In a
// shortage it collects garbage, then shrinks the caches, then evicts backlogged clients, and only then refuses. Its answers differ between
// nodes, and must never decide how a committed entry is applied.
//
// Requests do not use it directly: they reserve a Grant of package budget. Others register a cache or an evictor, or read the Status.
package headroom

import (
	"math"
	"runtime"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// Step is how much a request may allocate without asking. The margin above the ceiling covers that.
const Step = 4 << 20

// guard watches the process's limit. A nil guard has no limit.
type guard struct {
	budget      int64
	readKernel  func() (limit, sockets int64)
	readRuntime func() reading
	collect     func()

	// limit and sockets are the last results of readKernel. external is the sum of AddExternal.
	limit, sockets, external atomic.Int64

	// Lock order: granting, collecting, caches.mu.
	granting, collecting sync.Mutex
	caches               caches
	evictor              atomic.Pointer[Evictor]

	// burst is set by a large request, and evicted by an eviction, until the next sample.
	burst, evicted atomic.Bool
	status         atomic.Pointer[Status]
	history        history
}

var process atomic.Pointer[guard]

// Watch samples the process's memory until stop is called. It polls kernel for the limit, which must be positive, and for the socket
// buffers that count against it. budget is what the operator has given to caches and buffers, or 0.
func Watch(kernel func() (limit, sockets int64), budget int64) (stop func()) {
	g := &guard{budget: budget, readKernel: kernel, readRuntime: read, collect: runtime.GC}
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

// Ceiling returns how much of a limit may be measured or granted. The rest is for the program's code, the kernel and small requests.
func Ceiling(limit int64) int64 { return limit - limit/20 - min(limit/10, 48<<20) }

// RuntimeLimit returns the highest soft memory limit that the Go runtime should have.
func RuntimeLimit() int64 {
	g := process.Load()
	if g == nil {
		return math.MaxInt64
	}
	limit := g.limit.Load()
	return max(limit/10*9-g.outside(), limit/4)
}

// AddExternal counts n bytes that the Go runtime does not know of, until remove is called.
func AddExternal(n int64) (remove func()) {
	g := process.Load()
	if g == nil {
		return func() {}
	}
	g.external.Add(n)
	return func() { g.external.Add(-n) }
}

func (g *guard) outside() int64 { return g.sockets.Load() + g.external.Load() }

// used returns the process's memory, garbage included.
func (g *guard) used() int64 { return g.readRuntime().used + g.outside() }

// Passing says that n bytes belong to a large request, so that Status does not count them as held. Grant.Reserve implies it.
func Passing(n int64) { process.Load().passing(n) }

func (g *guard) passing(n int64) {
	if g != nil && g.large(n) {
		g.burst.Store(true)
	}
}

func (g *guard) large(n int64) bool { return n >= g.limit.Load()/16 }

// MakeRoom precedes an allocation that cannot be refused. The runtime would otherwise put it on top of the garbage.
func MakeRoom(n int) {
	if n >= Step {
		process.Load().makeRoom(int64(n))
	}
}

// Full reports whether the process is above its ceiling even without garbage and caches.
func Full() bool { return !process.Load().makeRoom(0) }

// makeRoom frees garbage and caches as far as n more bytes need it, and reports whether they fit.
func (g *guard) makeRoom(n int64) bool {
	if g == nil {
		return true
	}
	room := Ceiling(g.limit.Load()) - n
	if room < 0 {
		return false
	}
	if g.used() <= room {
		return true
	}
	g.collecting.Lock()
	defer g.collecting.Unlock()
	if g.used() <= room {
		return true
	}
	g.collect()
	if lack := g.lack(n); lack > 0 {
		g.dropCaches(lack)
	}
	return g.lack(n) <= 0
}

// lack returns how much must be freed for n more bytes. It includes some slack, without which each further step would need a collection.
func (g *guard) lack(n int64) int64 {
	limit := g.limit.Load()
	return g.used() + n + limit/64 - Ceiling(limit)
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
