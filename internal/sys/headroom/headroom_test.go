package headroom

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

const mib = 1 << 20

// heap stands in for the runtime and the kernel, at first under a limit of 512 MiB.
type heap struct {
	reading
	reachable, cached, limit, sockets int64
}

func (h *heap) collect() {
	h.reading = reading{h.reachable + h.cached, h.reachable + h.cached, h.collections + 1}
}

func (h *heap) hold(n int64) {
	h.reachable = n * mib
	h.collect()
}

// guard makes h the process.
func (h *heap) guard(t *testing.T, budget int64) *guard {
	h.limit = 512 * mib
	g := &guard{budget: budget, collect: h.collect, readRuntime: func() reading { return h.reading }}
	g.readKernel = func() (int64, int64) { return h.limit, h.sockets }
	g.limit.Store(h.limit)
	process.Store(g)
	t.Cleanup(func() {
		process.Store(nil)
		granted.Store(0)
	})
	return g
}

// addCache adds a cache that is always as full as it may be.
func (h *heap) addCache(bytes int64) {
	h.cached = bytes
	AddCache(func(p Pressure) int64 {
		h.cached = bytes - p.Of(bytes)
		return h.cached
	})
}

func (g *guard) after(samples int) Status {
	for range samples {
		g.sample()
	}
	return Current()
}

func TestGarbageCausesNoRefusal(t *testing.T) {
	for _, c := range []struct {
		ask, collections int64
		fits             bool
	}{{30, 0, true}, {300, 1, true}, {350, 1, false}, {500, 0, false}} {
		h := &heap{used: 400 * mib, reachable: 100 * mib}
		if fits := h.guard(t, 0).makeRoom(c.ask * mib); fits != c.fits || h.collections != c.collections {
			t.Errorf("%+v: %t after %d collections", c, fits, h.collections)
		}
	}
}

func TestMemoryIsNotGrantedTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		new(heap).guard(t, 0)
		var first, second Grant
		began := time.Now()
		if !first.Reserve(292*mib, 0) || !first.Reserve(296*mib, 0) || !second.Reserve(100*mib, 0) || time.Since(began) != 0 {
			t.Error("requests that fit together were refused or waited")
		}
		time.Sleep(time.Hour)
		if second.Reserve(300*mib, 0) || second.Bytes() != 100*mib {
			t.Error("a request got the memory that another was about to allocate, or lost its own")
		}
		time.AfterFunc(grantWait/2, first.Release)
		if !second.Reserve(300*mib, 0) || Granted() != 300*mib {
			t.Errorf("after a release, %d bytes are granted", Granted())
		}
	})
}

func TestCachesGiveWayAndReturn(t *testing.T) {
	h := &heap{}
	g := h.guard(t, 256*mib)
	h.addCache(160 * mib)
	h.hold(250)
	if s := g.after(1); s.Held != 250*mib || h.live > s.Threshold || h.cached < 40*mib {
		t.Errorf("beside 250 MiB: %+v, %+v", s, h)
	}
	h.hold(100)
	if s := g.after(int(PressureMax)); s.Held != 100*mib || h.cached != 160*mib {
		t.Errorf("beside 100 MiB: %+v, %+v", s, h)
	}
	var grant Grant
	if grant.Reserve(400*mib, 0) || h.cached != 160*mib {
		t.Errorf("a request that cannot fit has left %d bytes cached", h.cached)
	}
	if !grant.Reserve(300*mib, 0) {
		t.Error("caches have caused a refusal")
	}
	g.after(int(PressureMax))
	if h.cached != 0 {
		t.Errorf("caches have taken %d bytes of a grant", h.cached)
	}
}

func TestKernelInputsAreReread(t *testing.T) {
	h := &heap{}
	g := h.guard(t, 0)
	h.hold(200)
	for _, c := range []struct {
		limit, sockets int64
		low            bool
	}{{512, 0, false}, {256, 0, true}, {512, 0, false}, {512, 200, true}, {1024, 200, false}} {
		h.limit, h.sockets = c.limit*mib, c.sockets*mib
		s := g.after(kernelSamples)
		if s.Limit != h.limit || s.Low() != c.low || g.makeRoom(100*mib) == c.low || RuntimeLimit() != h.limit/10*9-h.sockets {
			t.Errorf("%+v: %+v, with %d bytes for the runtime", c, s, RuntimeLimit())
		}
	}
}

func TestEvictionPrecedesRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &heap{sockets: 300 * mib}
		g := h.guard(t, 0)
		SetEvictor(Evictor{Backlog: func() int64 { return h.sockets }, Evict: func(least, most int64) int64 {
			if h.sockets < least {
				return 0
			}
			h.sockets -= most
			g.sockets.Store(h.sockets)
			return most
		}})
		h.hold(150)
		for range 2 * kernelSamples {
			if s := g.after(1); s.Low() || h.sockets < 150*mib {
				t.Fatalf("%+v, with %d bytes in sockets", s, h.sockets)
			}
		}
		if s := Current(); s.Room() != Ceiling(s.Limit)-150*mib {
			t.Errorf("the leader is told of %d bytes of room: %+v", s.Room(), s)
		}
		for _, n := range []int64{200 * mib, 40 * mib} {
			if !new(Grant).Reserve(n, 0) {
				t.Errorf("backlogged clients have caused the refusal of %d bytes", n)
			}
		}
	})
}

// The caller may hold the lock that the cache needs.
func TestCacheThatFreesNothingIsNotAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := new(heap).guard(t, 0)
		AddCache(func(Pressure) int64 { return 100 * mib })
		began := time.Now()
		g.dropCaches(mib)
		if waited := time.Since(began); waited > idleTries*pollEvery {
			t.Errorf("waited for %s", waited)
		}
	})
}

func TestStatusFollowsWhatStays(t *testing.T) {
	h := &heap{}
	g := h.guard(t, 128*mib)
	expect := func(what string, samples int, low, exhausted bool) {
		t.Helper()
		if s := g.after(samples); s.Low() != low || s.Exhausted() != exhausted {
			t.Errorf("%s: %+v", what, s)
		}
	}
	h.hold(100)
	expect("at first", 1, false, false)
	new(Grant).Reserve(320*mib, 0)
	h.hold(420)
	expect("during a large request", burstSamples, false, false)
	expect("when its memory stays", 1, true, true)
	h.reachable = 100 * mib
	expect("idle after a deletion", staleSamples, false, false)
	h.hold(320)
	expect("after small requests", 1, true, false)
	g.budget = 400 * mib
	expect("within the budget", 1, false, false)
}

func TestReadSeesAnAllocation(t *testing.T) {
	b := make([]byte, 64*mib)
	runtime.GC()
	with := read()
	runtime.KeepAlive(b)
	runtime.GC()
	if used, most := Used(); with.live < 64*mib || used > with.used-60*mib || most < with.used {
		t.Errorf("%+v, then %d bytes with a peak of %d", with, used, most)
	}
}

func TestClaimGoesBeforeRequests(t *testing.T) {
	h := &heap{used: 300 * mib}
	h.guard(t, 0).collect = func() {}
	var write, request Grant
	done := make(chan struct{})
	go func() {
		defer close(done)
		write.Claim(200 * mib)
	}()
	select {
	case <-Shortage():
	case <-done:
		t.Fatal("the claim did not ask for buffers")
	}
	if request.Reserve(10*mib, 0) {
		t.Error("a request got memory that the claim waits for")
	}
	<-done
	write.Release()
	if !request.Reserve(10*mib, 0) {
		t.Error("the claim has outlasted its release")
	}
}

func TestSlowCacheHoldsNobodyUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan struct{})
		cache := Background(func(p Pressure) int64 {
			if p > 0 {
				<-disk
			}
			return 160 - p.Of(160)
		})
		began := time.Now()
		for p := range PressureMax {
			if n := cache(p); n != 160 || time.Since(began) > pollEvery {
				t.Errorf("pressure %d: %d bytes after %s", p, n, time.Since(began))
			}
		}
		close(disk)
		synctest.Wait()
		if n := cache(PressureMax); n != 0 {
			t.Errorf("%d bytes are left", n)
		}
	})
}

func TestLateEvictionIsNotHeld(t *testing.T) {
	h := &heap{cached: 200 * mib}
	g := h.guard(t, 0)
	AddCache(func(Pressure) int64 { return h.cached })
	h.hold(200)
	g.after(1)
	h.collect()
	h.cached = 0
	if s := g.after(1); s.Held != 200*mib {
		t.Errorf("%+v", s)
	}
}
