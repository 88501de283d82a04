package push

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func testEndpoint(s Subscription) *endpoint {
	if s.Topic == "" {
		s.Topic = "orders"
	}
	if s.RetryAfter == 0 {
		s.RetryAfter = 60
	}
	return newEndpoint(s.target(), &pool{free: poolMax})
}

// acquire waits for a place and gives up the position when ctx ends first.
func (e *endpoint) acquire(ctx context.Context, probe bool) error {
	t := e.enter(probe)
	err := t.wait(ctx)
	if err != nil {
		t.leave()
	}
	return err
}

// fail makes requests that end with an overload.
func fail(t *testing.T, e *endpoint, n int) {
	t.Helper()
	for range n {
		if err := e.acquire(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		e.release(overloaded, "HTTP 503", 0)
	}
}

// serve makes requests that are answered, all at the same time.
func serve(t *testing.T, e *endpoint, n int) {
	t.Helper()
	for range n {
		if err := e.acquire(t.Context(), false); err != nil {
			t.Fatal(err)
		}
	}
	for range n {
		e.release(served, "", 0)
	}
}

// The breaker opens when requests fail in a row, probes come after 1, 2, 4… seconds and at least every
// retryAfterSeconds, and the first answer closes it.
func TestBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := testEndpoint(Subscription{RetryAfter: 5})
		fail(t, e, breakerFailures-1)
		serve(t, e, 1)
		fail(t, e, breakerFailures-1)
		if s := e.snapshot(); s.breaker != "closed" {
			t.Fatalf("with an answer between the failures the breaker is %s", s.breaker)
		}
		now, err := e.await(t.Context(), time.Time{})
		if err != nil || now.probe || now.interrupted.Err() != nil {
			t.Fatalf("await: %+v, %v", now, err)
		}
		fail(t, e, 1)
		if s := e.snapshot(); s.breaker != "open" || s.state != "failing" {
			t.Fatalf("after %d failures the breaker is %s", breakerFailures, s.breaker)
		}
		if now.interrupted.Err() == nil {
			t.Error("who waits for messages is not told that the breaker opened")
		}
		for _, gap := range []time.Duration{1, 2, 4, 5, 5} {
			begun := time.Now()
			probe, err := e.await(t.Context(), time.Time{})
			if err != nil || !probe.probe {
				t.Fatalf("await: %+v, %v", probe, err)
			}
			if got := time.Since(begun); got != gap*time.Second {
				t.Errorf("a probe after %v, want %v", got, gap*time.Second)
			}
			if s := e.snapshot(); s.breaker != "probing" {
				t.Errorf("the breaker is %s", s.breaker)
			}
			if err := e.acquire(t.Context(), true); err != nil {
				t.Fatal(err)
			}
			e.release(overloaded, "no response before the timeout", 0)
		}
		probe, err := e.await(t.Context(), time.Time{})
		if err != nil || !probe.probe {
			t.Fatal(probe, err)
		}
		_ = e.acquire(t.Context(), true)
		// A handler's error is an answer like any other.
		e.release(served, "HTTP 500: Failed to process queue message", 0)
		if s := e.snapshot(); s.breaker != "closed" || s.state != "active" || s.inflight != 0 || s.limit != startLimit {
			t.Errorf("after an answer: %s", s)
		}
	})
}

// A worker that finds no message gives the right to probe to the next one, and rests.
func TestProbeGoesRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := testEndpoint(Subscription{})
		fail(t, e, breakerFailures)
		first, err := e.await(t.Context(), time.Time{})
		if err != nil || !first.probe {
			t.Fatal(first, err)
		}
		const others = 3
		next := make(chan permit, others)
		for range others {
			go func() {
				t, _ := e.await(t.Context(), time.Time{})
				next <- t
			}()
		}
		synctest.Wait()
		for range others {
			if len(next) > 0 {
				t.Fatal("two lanes probe at the same time")
			}
			changed := e.changed
			e.cancelProbe()
			synctest.Wait()
			if got := <-next; !got.probe {
				t.Errorf("the next lane got %+v", got)
			}
			if e.changed != changed {
				t.Error("all lanes are woken for one to probe")
			}
		}
		e.cancelProbe()
		begun := time.Now()
		if again, err := e.await(t.Context(), begun.Add(probeRest)); err != nil || !again.probe || time.Since(begun) != probeRest {
			t.Errorf("a resting lane got %+v, %v after %v", again, err, time.Since(begun))
		}
	})
}

// The limit grows while it is used and answers come, halves with each overload, and is never below one.
func TestLimit(t *testing.T) {
	e := testEndpoint(Subscription{})
	limit := func() int { return e.snapshot().limit }
	if limit() != startLimit {
		t.Fatalf("the limit begins with %d", limit())
	}
	serve(t, e, 1)
	if limit() != startLimit {
		t.Errorf("one request at a time raised the limit to %d", limit())
	}
	e.noteBacklog()
	for range 2 * startLimit {
		serve(t, e, 1)
	}
	if limit() != 2*startLimit {
		t.Errorf("a round with messages waiting for places made the limit %d", limit())
	}
	e = testEndpoint(Subscription{})
	serve(t, e, startLimit)
	if limit() <= startLimit {
		t.Errorf("the limit did not rise under load: %d", limit())
	}
	for range 20 {
		serve(t, e, limit())
	}
	if limit() < 30 {
		t.Errorf("the limit is only %d after 20 rounds of full load", limit())
	}
	before := limit()
	fail(t, e, 1)
	if limit() != before/2 {
		t.Errorf("an overload at %d makes the limit %d", before, limit())
	}
	fail(t, e, breakerFailures-2)
	for range 10 {
		serve(t, e, 1)
		fail(t, e, breakerFailures-1)
	}
	if limit() != 1 {
		t.Errorf("after many overloads the limit is %d", limit())
	}
	e = testEndpoint(Subscription{MaxConcurrency: 3})
	if e.snapshot().limit != 3 {
		t.Errorf("maxConcurrency 3 begins with %d", e.snapshot().limit)
	}
	for range 5 {
		serve(t, e, 3)
	}
	if e.snapshot().limit != 3 {
		t.Errorf("maxConcurrency 3 grew to %d", e.snapshot().limit)
	}
}

// No more requests run than the limit says, and those that wait go in order.
func TestPlaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := testEndpoint(Subscription{MaxConcurrency: 2})
		for range 2 {
			if err := e.acquire(t.Context(), false); err != nil {
				t.Fatal(err)
			}
		}
		order := make(chan int, 3)
		for i := range 3 {
			go func() {
				if e.acquire(t.Context(), false) == nil {
					order <- i
				}
			}()
			synctest.Wait()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := e.await(ctx, time.Time{}); err == nil {
			t.Error("messages are asked for although there is no place")
		}
		if err := e.acquire(ctx, false); err == nil {
			t.Error("a third request got a place")
		}
		for want := range 3 {
			e.release(served, "", 0)
			if got := <-order; got != want {
				t.Errorf("request %d went before %d", got, want)
			}
		}
		e.release(served, "", 0)
		e.release(served, "", 0)
		if s := e.snapshot(); s.inflight != 0 || len(e.waiters) != 0 {
			t.Errorf("%s, %d wait", s, len(e.waiters))
		}
	})
}

// A place that a waiting message takes wakes no worker: where thousands of topics have a backlog that would be most of the work.
func TestLanesAreNotWokenInVain(t *testing.T) {
	e := testEndpoint(Subscription{MaxConcurrency: 1})
	e.enter(false)
	e.enter(false)
	for _, room := range []bool{false, true} {
		before := e.changed
		e.release(served, "", 0)
		if woken := e.changed != before; woken != room {
			t.Errorf("with room for more %t lanes are woken: %t", room, woken)
		}
	}
}

// Retry-After holds everything back, the breaker open or not.
func TestRetryAfterHoldsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := testEndpoint(Subscription{})
		if err := e.acquire(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		e.release(overloaded, "HTTP 429", 7*time.Second)
		if s := e.snapshot(); s.state != "throttled" {
			t.Errorf("state %s", s.state)
		}
		begun := time.Now()
		if got, err := e.await(t.Context(), time.Time{}); err != nil || got.probe || time.Since(begun) != 7*time.Second {
			t.Errorf("await: %+v, %v after %v", got, err, time.Since(begun))
		}
		for range breakerFailures - 1 {
			_ = e.acquire(t.Context(), false)
			e.release(overloaded, "HTTP 429", 9*time.Second)
		}
		begun = time.Now()
		if got, err := e.await(t.Context(), time.Time{}); err != nil || !got.probe || time.Since(begun) != 9*time.Second {
			t.Errorf("await: %+v, %v after %v", got, err, time.Since(begun))
		}
	})
}

// What was granted before the breaker opened is not sent to a dead endpoint one after the other: it waits, and is what
// probes are made with. Where nobody probes any more it goes.
func TestBreakerHoldsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := testEndpoint(Subscription{MaxConcurrency: breakerFailures})
		for range breakerFailures {
			_ = e.acquire(t.Context(), false)
		}
		places := make(chan *ticket, 5)
		for range cap(places) {
			ticket := e.enter(false)
			go func() {
				if ticket.wait(t.Context()) == nil {
					places <- ticket
				}
			}()
		}
		for range breakerFailures {
			e.release(overloaded, "HTTP 503", 0)
		}
		lane := make(chan permit, 1)
		go func() {
			turn, _ := e.await(t.Context(), time.Time{})
			lane <- turn
		}()
		for _, gap := range []time.Duration{time.Second, 2 * time.Second} {
			begun := time.Now()
			if probe := <-places; !probe.probe || time.Since(begun) != gap {
				t.Errorf("a probe (%t) after %v, want one after %v", probe.probe, time.Since(begun), gap)
			}
			synctest.Wait()
			if s := e.snapshot(); s.breaker != "probing" || s.inflight != 1 || len(places) != 0 {
				t.Errorf("%s, and %d more have places", s, len(places))
			}
			e.release(overloaded, "HTTP 503", 0)
		}
		(<-places).leave()
		synctest.Wait()
		if len(places) != 1 {
			t.Fatalf("a probe that was given up is followed by %d", len(places))
		}
		<-places
		e.release(overloaded, "HTTP 503", 0)
		e.retire()
		synctest.Wait()
		if len(places) != 1 || e.snapshot().breaker != "open" {
			t.Errorf("%d went when the subscription was, %s", len(places), e.snapshot())
		}
		<-places
		e.release(served, "", 0)
		if got := <-lane; got.slots == 0 {
			t.Errorf("await: %+v", got)
		}
	})
}

// All subscriptions together keep to one bound, and each has a few requests of its own beside it.
func TestPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pool{free: 3}
		greedy, modest := newEndpoint(&target{Topic: "a", RetryAfter: 1}, p), newEndpoint(&target{Topic: "b", RetryAfter: 1}, p)
		var waiting atomic.Int32
		for range startLimit {
			go func() {
				if greedy.acquire(t.Context(), false) == nil {
					waiting.Add(-1)
				}
			}()
			waiting.Add(1)
		}
		synctest.Wait()
		if s := greedy.snapshot(); s.inflight != requestsFree+3 {
			t.Errorf("%d requests of one subscription run, want %d", s.inflight, requestsFree+3)
		}
		for range requestsFree {
			if err := modest.acquire(t.Context(), false); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if modest.acquire(ctx, false) == nil {
			t.Error("the pool has more places than it should")
		}
		late := make(chan error)
		go func() { late <- modest.acquire(t.Context(), false) }()
		synctest.Wait()
		for waiting.Load() > 0 {
			greedy.release(served, "", 0)
			synctest.Wait()
		}
		if err := <-late; err != nil {
			t.Error(err)
		}
		for range requestsFree + 3 {
			greedy.release(served, "", 0)
		}
		for range requestsFree + 1 {
			modest.release(served, "", 0)
		}
		if p.free != 3 || greedy.pooled != 0 || modest.pooled != 0 {
			t.Errorf("%d places left of 3; %d and %d are held", p.free, greedy.pooled, modest.pooled)
		}
	})
}

// A handler that has the message of a probe in hand shows that the endpoint is back, however long its answer takes.
func TestProbeThatTakesLong(t *testing.T) {
	for left, want := range map[time.Duration]string{5 * time.Minute: "closed", 0: "closed", stallCheckLead + time.Millisecond: "probing", unreachable: "probing"} {
		synctest.Test(t, func(t *testing.T) {
			e := testEndpoint(Subscription{})
			fail(t, e, breakerFailures)
			if turn, err := e.await(t.Context(), time.Time{}); err != nil || !turn.probe {
				t.Fatal(turn, err)
			}
			d := &Dispatcher{backend: granted{left: func() time.Duration { return left }}}
			p := &push{d: d, runner: &runner{sub: &target{Lease: 60}}, worker: new(topicWorker), ticket: e.enter(true), begun: time.Now()}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go p.watchForStall(ctx, false)
			synctest.Wait()
			if s := e.snapshot(); s.breaker != want {
				t.Errorf("with %v left of the lease (0: acknowledged) the breaker is %s, want %s", left, s.breaker, want)
			}
		})
	}
}

// A probe is judged by its own answer: that an older request stalls or fails meanwhile says nothing of it.
func TestProbeAmongOldRequests(t *testing.T) {
	e := newEndpoint(&target{Topic: "a", RetryAfter: 1}, &pool{free: poolMax})
	failed, old, probe := e.enter(false), e.enter(false), e.enter(true)
	if failed.end() {
		t.Error("an overload is no news though the breaker is closed")
	}
	e.breaker = breakerProbing
	if !failed.end() {
		t.Error("an older request can end the probe")
	}
	old.stall("no answer")
	if e.breaker != breakerProbing {
		t.Errorf("an older request ended the probe: %v", e.breaker)
	}
	probe.stall("no answer")
	if e.breaker != breakerOpen {
		t.Errorf("a probe that has stalled left the breaker %v", e.breaker)
	}
}
