package pipeline

import (
	"sync"
	"sync/atomic"
)

// Repeats decides whether a read that got no answer from the log may take that of a query instead. The
// query shows a later instant, so nothing behind the read may have an earlier one. The zero value is
// ready, and safe for concurrent use.
type Repeats struct {
	// last numbers the reads in the log. written is its value at the latest write.
	last, written atomic.Uint64

	mu sync.Mutex
	// answered is the latest read that has taken its answer from the log. Those up to outdated must not.
	answered, outdated uint64
}

// Read returns the number of a read that is about to be submitted.
func (r *Repeats) Read() uint64 { return r.last.Add(1) }

// Write is called before a write is submitted.
func (r *Repeats) Write() { r.written.Store(r.last.Load()) }

// Answered reports whether read n may use its answer from the log.
func (r *Repeats) Answered(n uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n <= r.outdated {
		return false
	}
	r.answered = max(r.answered, n)
	return true
}

// Repeated reports whether read n may use the answer that a query has just returned.
func (r *Repeats) Repeated(n uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.written.Load() >= n || r.answered > n {
		return false
	}
	r.outdated = r.last.Load()
	return true
}
