package replica

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/internal/syncutil"
)

// readTimeout limits one quorum check for reads. A leader without a majority loses its lease well before that.
const readTimeout = 2 * time.Second

// QuorumCheck is the ReadIndex quorum check. It waits until a majority of the voters has responded, in this leader's term, to requests
// sent at or after since.
type QuorumCheck func(ctx context.Context, since time.Time) error

// readRounds makes reads linearizable (R7, decision 13): a read waits until a majority has responded, in this term, to a request sent after
// the read arrived. Reads that arrive while one such quorum check runs share the next one. On a follower the check gets a read index.
type readRounds struct {
	check QuorumCheck
	now   func() time.Time

	wake     chan struct{}
	arrivals atomic.Uint64

	mu      sync.Mutex
	ctx     context.Context // cancelled when run returns
	closed  bool
	waiting []func(error)
	// next is the check that has not started yet, if a goroutine awaits it.
	next *readRound
}

// readRound is the result of one check, which is set when done is closed.
type readRound struct {
	done chan struct{}
	err  error
}

func newReadRounds(now func() time.Time, wait QuorumCheck) *readRounds {
	return &readRounds{now: now, check: wait, wake: make(chan struct{}, 1)}
}

// confirm calls done once a majority has confirmed that this node was still the leader after the call, or with the error that
// prevented it. done must not block.
func (r *readRounds) confirm(done func(error)) {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		done(context.Canceled)
		return
	}
	r.waiting = append(r.waiting, done)
	r.arrivals.Add(1)
	first := len(r.waiting) == 1
	r.mu.Unlock()
	if first {
		syncutil.Signal(r.wake)
	}
}

// await waits for a check that starts after the call, unless ctx carries one of this term that the
// read may share.
func (r *readRounds) await(ctx context.Context, term uint64) error {
	shared := keyread.CheckFrom(ctx)
	if shared.Covers(term) {
		return nil
	}
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return context.Canceled
	}
	if r.next == nil {
		next := &readRound{done: make(chan struct{})}
		r.next, r.waiting = next, append(r.waiting, func(err error) {
			next.err = err
			close(next.done)
		})
		syncutil.Signal(r.wake)
	}
	r.arrivals.Add(1)
	round := r.next
	r.mu.Unlock()
	select {
	case <-round.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if round.err == nil {
		shared.Record(term)
	}
	return round.err
}

// run performs quorum checks for the waiting reads until stop is closed.
func (r *readRounds) run(stop <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r.mu.Lock()
	r.ctx = ctx
	r.mu.Unlock()
	go func() {
		select {
		case <-stop:
			cancel()
		case <-ctx.Done():
		}
	}()
	for {
		select {
		case <-r.wake:
			r.gather()
			r.round(nil)
		case <-stop:
			r.mu.Lock()
			r.closed = true
			r.mu.Unlock()
			r.round(context.Canceled)
			return
		}
	}
}

// gatherYields bounds how often a check gives way to other goroutines before it starts.
const gatherYields = 16

// gather yields for as long as reads arrive, because a check costs as much as many reads.
func (r *readRounds) gather() {
	for range gatherYields {
		before := r.arrivals.Load()
		runtime.Gosched()
		if r.arrivals.Load() == before {
			return
		}
	}
}

func (r *readRounds) round(err error) {
	r.mu.Lock()
	waiting := r.waiting
	r.waiting, r.next = nil, nil
	r.mu.Unlock()
	if len(waiting) == 0 {
		return
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(r.ctx, readTimeout)
		err = r.check(ctx, r.now())
		cancel()
	}
	for _, done := range waiting {
		done(err)
	}
}
