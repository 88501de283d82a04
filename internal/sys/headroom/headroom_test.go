package headroom

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

const mib = 1 << 20

// heap stands in for the runtime under a limit of 512 MiB.
type heap struct {
	reading
	reachable int64
}

func (h *heap) collect() { h.reading = reading{h.reachable, h.reachable, h.collections + 1} }

func (h *heap) guard(budget int64) *guard {
	return &guard{limit: 512 * mib, budget: budget, read: func() reading { return h.reading }, collect: h.collect}
}

func TestGarbageCausesNoRefusal(t *testing.T) {
	for _, c := range []struct {
		ask, collections int64
		fits             bool
	}{{30, 0, true}, {300, 1, true}, {350, 1, false}, {500, 0, false}} {
		h := &heap{reading{used: 400 * mib}, 100 * mib}
		if fits := h.guard(0).fits(c.ask * mib); fits != c.fits || h.collections != c.collections {
			t.Errorf("%+v: %t after %d collections", c, fits, h.collections)
		}
	}
}

func TestMemoryIsNotGrantedTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, began := new(heap).guard(0), time.Now()
		g.read = func() reading { return reading{used: 300 * mib * int64(min(time.Since(began)/(settleTime/2), 1))} }
		if !g.grant(296*mib) || !g.grant(300*mib) || !g.grant(100*mib) || time.Since(began) != 0 {
			t.Error("requests that fit together were refused or waited")
		}
		if g.grant(200 * mib) {
			t.Error("a request got the memory that another was about to allocate")
		}
	})
}

func TestStatusFollowsWhatStays(t *testing.T) {
	h := &heap{}
	g := h.guard(128 * mib)
	hold := func(n int64) { h.reachable = n * mib; h.collect() }
	expect := func(what string, samples int, low, exhausted bool) {
		t.Helper()
		for range samples {
			g.sample()
		}
		if s := g.status.Load(); s.Low() != low || s.Exhausted() != exhausted {
			t.Errorf("%s: %+v", what, s)
		}
	}
	hold(100)
	expect("at first", 1, false, false)
	g.grant(320 * mib)
	hold(420)
	expect("during a large request", burstSamples, false, false)
	expect("when its memory stays", 1, true, true)
	h.reachable = 100 * mib
	expect("idle after a deletion", staleSamples, false, false)
	hold(320)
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
	h := &heap{reading{used: 300 * mib}, 300 * mib}
	g, done := h.guard(0), make(chan struct{})
	go func() {
		defer close(done)
		g.claim(200 * mib)
	}()
	select {
	case <-Shortage():
	case <-done:
		t.Fatal("the claim did not ask for buffers")
	}
	if g.grant(10 * mib) {
		t.Error("a request got memory that the claim waits for")
	}
	if <-done; !g.grant(10 * mib) {
		t.Error("the claim has outlasted its wait")
	}
}
