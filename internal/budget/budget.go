// Package budget is a node's memory budget for large requests and replies. A Pool makes them take turns, and a Grant refuses one whose
// Cost exceeds what is left of the process's limit.
//
// A client takes memory in steps, because the size of a request is known only at its end. Clients
// that each hold a part and wait for more would deadlock, so one account at a time may be overdrawn.
// It never waits, which also lets a request run that is larger than the whole budget.
//
// A reply that only waits for a slow client moves to a separate allowance, so that it holds up no other.
package budget

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Pool is a number of bytes that accounts share. It is safe for concurrent use.
type Pool struct {
	limit int64

	mu        sync.Mutex
	used      int64 // without slow
	slow      int64
	overdrawn *Account
	waiting   []*waiter
	holders   map[*Account]struct{}
}

type waiter struct {
	account *Account
	bytes   int64
	granted chan struct{}
	since   time.Time
}

// Owner is a backend whose front ends share a Pool.
type Owner interface{ LargeMemory() *Pool }

// New returns a pool of limit bytes.
func New(limit int64) *Pool { return &Pool{limit: limit, holders: map[*Account]struct{}{}} }

// Limit returns the size of the pool. Whoever acquires more is the overdrawn account.
func (p *Pool) Limit() int64 { return p.limit }

// Usage returns the bytes in use and the number of calls that wait for more.
func (p *Pool) Usage() (bytes int64, waiting int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.used + p.slow, len(p.waiting)
}

// Excess returns by how much the bytes in use exceed the pool, not counting those of slow readers.
func (p *Pool) Excess() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.used - p.limit
}

// Contention returns how long the oldest call has waited, and the name of the largest account that does
// not wait itself. It returns zero values if no call waits.
func (p *Pool) Contention() (waited time.Duration, holder string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.waiting) == 0 {
		return 0, ""
	}
	var most int64
	for a := range p.holders {
		if a.held > most && !slices.ContainsFunc(p.waiting, func(w *waiter) bool { return w.account == a }) {
			most, holder = a.held, a.name
		}
	}
	return time.Since(p.waiting[0].since), holder
}

// Account is what one client holds of a pool. It is safe for concurrent use.
type Account struct {
	pool *Pool
	name string
	// held counts against the pool, and slow against the allowance of slow readers.
	held, slow int64
	// unread is the part of both that waits for the client to read. It has not been 0 since unreadSince.
	unread      int64
	unreadSince time.Time
}

// NewAccount returns an empty account, which name describes to an operator. It needs no closing.
func (p *Pool) NewAccount(name string) *Account { return &Account{pool: p, name: name} }

func (p *Pool) add(a *Account, n int64) {
	a.held, p.used = a.held+n, p.used+n
	if a.held == 0 {
		delete(p.holders, a)
	} else {
		p.holders[a] = struct{}{}
	}
}

// take adds n bytes to a if they fit, or with overdraw if a is or can become the overdrawn account.
func (p *Pool) take(a *Account, n int64, overdraw bool) bool {
	within := p.used
	if p.overdrawn != nil && p.overdrawn != a {
		within -= p.overdrawn.held
	}
	switch {
	case within+n <= p.limit:
	case overdraw && (p.overdrawn == a || p.overdrawn == nil && p.used-a.held <= p.limit):
		p.overdrawn = a
	default:
		return false
	}
	p.add(a, n)
	return true
}

// TryAcquire takes n bytes if they fit the pool.
func (a *Account) TryAcquire(n int64) bool {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.pool.take(a, n, false)
}

// Acquire takes n bytes. If they do not fit, it waits until they do or it is the account's turn to be
// overdrawn. It returns false if ctx ends first.
func (a *Account) Acquire(ctx context.Context, n int64) bool {
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.take(a, n, true) {
		return true
	}
	w := &waiter{a, n, make(chan struct{}), time.Now()}
	p.waiting = append(p.waiting, w)
	for waits := true; waits; {
		p.excuseSlowReaders()
		p.mu.Unlock()
		select {
		case <-w.granted:
			waits = false
		case <-ctx.Done():
			waits = false
		case <-time.After(slowAfter):
		}
		p.mu.Lock()
	}
	i := slices.Index(p.waiting, w)
	if i >= 0 {
		p.waiting = slices.Delete(p.waiting, i, i+1)
	}
	return i < 0
}

// Charge counts n bytes that are already in use. While such bytes exceed the pool, no other account
// becomes overdrawn, so they must be released without waiting for one.
func (a *Account) Charge(n int64) { a.Release(-n) }

// Release returns n bytes.
func (a *Account) Release(n int64) {
	if n == 0 {
		return
	}
	p := a.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	p.add(a, -n)
	p.grant()
}

// grant serves the waiting calls that now fit.
func (p *Pool) grant() {
	if p.overdrawn != nil && (p.overdrawn.held == 0 || p.used <= p.limit) {
		p.overdrawn = nil
	}
	p.waiting = slices.DeleteFunc(p.waiting, func(w *waiter) bool {
		granted := p.take(w.account, w.bytes, true)
		if granted {
			close(w.granted)
		}
		return granted
	})
}

// Held returns the account's bytes, and whether it is the overdrawn one.
func (a *Account) Held() (bytes int64, overdrawn bool) {
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.held + a.slow, a.pool.overdrawn == a
}

const (
	// slowAfter is how long a client may take to read a reply before it counts as slow.
	slowAfter = 250 * time.Millisecond
	// slowPools is the allowance of slow readers, as a multiple of the pool. It admits one of any size.
	slowPools = 4
)

// AddUnread notes that n more of the account's bytes only wait for the client to read them. Undo it with
// a negative n before they are released.
func (a *Account) AddUnread(n int64) {
	if n == 0 {
		return
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	if a.unread == 0 {
		a.unreadSince = time.Now()
	}
	a.unread += n
	a.pool.setSlow(a, min(a.slow, a.unread))
}

func (p *Pool) setSlow(a *Account, bytes int64) {
	p.add(a, a.slow-bytes)
	p.slow, a.slow = p.slow+bytes-a.slow, bytes
}

// excuseSlowReaders moves the replies of slow readers to their allowance, as far as they fit.
func (p *Pool) excuseSlowReaders() {
	before := p.slow
	for a := range p.holders {
		fits := p.slow == 0 || p.slow+a.unread-a.slow <= slowPools*p.limit
		if a.unread > a.slow && fits && time.Since(a.unreadSince) >= slowAfter {
			p.setSlow(a, a.unread)
		}
	}
	if p.slow != before {
		p.grant()
	}
}
