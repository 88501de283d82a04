package headroom

import (
	"sync/atomic"
	"time"
)

// Grant is memory that its owner is about to allocate, and that no measurement shows yet. Nobody else gets it until Release. Release it
// soon after the allocation, because it counts twice in between. The zero value is empty. It is safe for concurrent use.
type Grant struct{ bytes atomic.Int64 }

var granted atomic.Int64

// Granted returns the sum of all grants.
func Granted() int64 { return granted.Load() }

// A request waits up to grantWait for other grants to be released. The bound also ends the wait of two owners for each other.
const grantWait, pollEvery = 500 * time.Millisecond, 5 * time.Millisecond

// Bytes returns the size of the grant.
func (gr *Grant) Bytes() int64 { return gr.bytes.Load() }

// Set resizes the grant without asking. It is for shrinking it, and for taking over what another owner was granted.
func (gr *Grant) Set(n int64) {
	if gr.Bytes() != n {
		granted.Add(n - gr.bytes.Swap(n))
	}
}

// Release empties the grant.
func (gr *Grant) Release() { gr.Set(0) }

func (gr *Grant) others() int64 { return max(granted.Load()-gr.Bytes(), 0) }

// Reserve resizes the grant to n bytes, or leaves it and returns false if less than spare bytes would remain free. It may wait if memory
// is scarce.
func (gr *Grant) Reserve(n, spare int64) bool {
	g := process.Load()
	if g == nil {
		gr.Set(n)
		return true
	}
	if n+spare > Ceiling(g.limit.Load()) {
		return false
	}
	for deadline, again := time.Now().Add(grantWait), true; again; {
		others := gr.others()
		if g.tryGrant(gr, n, spare) {
			return true
		}
		again = gr.awaitRelease(max(others, gr.others()), deadline)
	}
	if g.evict(g.lack(n+spare+gr.others())) == 0 {
		return false
	}
	time.Sleep(2 * sampleEvery) // the evicted connections close in the background
	return g.tryGrant(gr, n, spare)
}

func (g *guard) tryGrant(gr *Grant, n, spare int64) bool {
	g.granting.Lock()
	defer g.granting.Unlock()
	if !g.makeRoom(n + spare + gr.others()) {
		return false
	}
	gr.Set(n)
	g.passing(n + spare)
	return true
}

// awaitRelease reports whether the other grants fall below a sum before the deadline.
func (gr *Grant) awaitRelease(sum int64, deadline time.Time) bool {
	for sum > 0 && time.Now().Before(deadline) {
		if gr.others() < sum {
			return true
		}
		time.Sleep(pollEvery)
	}
	return false
}

// A claim looks for room up to claimTries times. From half of them on, it signals Shortage.
const claimTries, claimEvery = 20, 100 * time.Millisecond

var shortage = make(chan struct{})

// Shortage signals that the receiver should give up large buffers, because a Claim finds no room.
func Shortage() <-chan struct{} { return shortage }

// Claim is Reserve for a committed write, which cannot be refused. If a large one does not fit, it waits briefly while other requests end
// or are refused.
func (gr *Grant) Claim(n int64) {
	gr.Set(n)
	g := process.Load()
	if g == nil || !g.large(n) {
		return
	}
	for try := range claimTries {
		need := n
		if try < int(grantWait/claimEvery) { // not for longer, because an owner may be waiting for this write
			need += gr.others()
		}
		if g.makeRoom(need) {
			return
		}
		g.evict(g.lack(n))
		if try >= claimTries/2 {
			select {
			case shortage <- struct{}{}:
			default:
			}
		}
		time.Sleep(claimEvery)
	}
}
