// Package memory accounts for the buffers of the Valkey port's clients.
package memory

import (
	"context"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/headroom"
)

// LargeBytes is the size above which a command, a transaction or a reply counts against Limits.LargeBytes.
const LargeBytes = 4 << 20

// FreeBytes is the amount of buffered output that is not charged to the memory budget.
const FreeBytes = render.IdleBytesMax

const (
	// smallBytes is the size up to which input never waits for memory.
	smallBytes = 128 << 10
	// WaitMax is how long a command that has had no effect waits for memory.
	WaitMax = 5 * time.Minute
	// unreservedBytesMax bounds the large replies that have not waited for their memory, such as
	// results that would have expired meanwhile.
	unreservedBytesMax = 1 << 30
)

// ErrExhausted ends a wait for memory.
var ErrExhausted = errs.New(errs.MemoryLimit, "other large commands and replies have kept the node's memory")

// Budgets are what all clients share. Small buffers come from a budget that never waits, and large
// ones from one that does.
type Budgets struct {
	smallMax    int64
	small       atomic.Int64
	large       *budget.Pool
	subscribers subscribers
}

// New returns budgets with smallMax bytes for small buffers.
func New(smallMax int64, large *budget.Pool) *Budgets {
	return &Budgets{smallMax: smallMax, large: large}
}

// Take reserves n bytes of the small budget and reports whether they were available. A negative n
// returns bytes.
func (b *Budgets) Take(n int) bool { return b.take(int64(n), 0) }

// take is Take for a client with a backlog. Subscribers whose backlog is larger are evicted to make room.
func (b *Budgets) take(n, backlog int64) bool {
	excess := b.small.Add(n) - b.smallMax
	if excess <= 0 || n <= 0 {
		return true
	}
	freed := b.subscribers.evict(excess, excess, func(s subscriber) int64 {
		if bytes := s.client.backlog.Load(); bytes > backlog || s.client.evicted.Load() {
			return bytes
		}
		return 0
	})
	if freed > 0 || b.small.Load() <= b.smallMax { // an earlier victim may have closed meanwhile
		return true
	}
	b.small.Add(-n)
	return false
}

// Used returns the bytes taken from the small budget.
func (b *Budgets) Used() int64 { return b.small.Load() }

// crowded reports whether n more bytes would leave less than half of the small budget.
func (b *Budgets) crowded(n int) bool { return b.small.Load()+int64(n) > b.smallMax/2 }

// Client is one client's access to the budgets. It is safe for concurrent use.
type Client struct {
	budgets *Budgets
	account *budget.Account
	open    context.Context
	cancel  context.CancelFunc
	// refusal is why the last ResizeInput exceeded the process's limit, or nil. It belongs to the reading goroutine.
	refusal error
	// input covers the copy of a large command, until ReleaseInput.
	input budget.Grant
	// reply covers the large reply that is being built, until Release. A client's large replies take turns.
	reply budget.Grant
	// backlog is the size of the unsent replies in the small budget. evicted is set once they are given up.
	backlog atomic.Int64
	evicted atomic.Bool
	// shared is the argument of SetShared.
	shared atomic.Int64
}

// NewClient returns a client that holds nothing.
func (b *Budgets) NewClient(addr string) *Client {
	m := &Client{budgets: b, account: b.large.NewAccount("Valkey client " + addr)}
	m.open, m.cancel = context.WithCancel(context.Background())
	return m
}

// Close ends the client's waits. It releases nothing.
func (m *Client) Close() { m.cancel() }

// Context returns a context that ends with Close.
func (m *Client) Context() context.Context { return m.open }

// MayPause reports whether the client may keep its unread output: memory is not short, and it holds none that others wait for.
func (m *Client) MayPause() bool {
	large, _ := m.account.Held()
	return large == 0 && !m.budgets.crowded(0) && !headroom.Current().Low()
}

// TryReserve is Reserve without waiting or exceeding the budget.
func (m *Client) TryReserve(held *int64, n int64) bool {
	ok := m.account.TryAcquire(n)
	if ok {
		*held += n
	}
	return ok
}

// ReserveUnknown is Reserve for a reply of unknown size. It raises held to least, and reports whether
// it is also the client's turn to exceed the budget, so that the reply may have any size.
func (m *Client) ReserveUnknown(held *int64, least int64) (unbounded bool, _ error) {
	m.Release(held) // others may use it during the wait
	if err := m.Await(held, least); err != nil {
		return false, err
	}
	now, cancel := context.WithCancel(m.open)
	cancel()
	excess := m.budgets.large.Limit() + 1
	unbounded = m.account.Acquire(now, excess)
	if unbounded {
		*held += excess
	}
	return unbounded, nil
}

// Charge adds n bytes that are already in use to held.
func (m *Client) Charge(held *int64, n int64) {
	m.account.Charge(n)
	*held += n
}

// Reserve waits for n bytes of the large budget, and adds them to held. It fails if they and a copy exceed the process's limit.
func (m *Client) Reserve(held *int64, n int64) error {
	if err := m.Await(held, n); err != nil {
		return err
	}
	err := m.grow(held, budget.Reply(n))
	if err != nil {
		m.account.Release(n)
		*held -= n
	}
	return err
}

// Await is Reserve without a grant.
func (m *Client) Await(held *int64, n int64) error {
	ctx, cancel := context.WithTimeout(m.open, WaitMax)
	defer cancel()
	if !m.account.Acquire(ctx, n) {
		return ErrExhausted
	}
	*held += n
	return nil
}

// AwaitRoom waits until the large budget has n bytes, without taking them. It reports whether the process may buffer more input.
func (m *Client) AwaitRoom(n int64) bool {
	var room int64
	defer m.Refund(&room)
	return m.Await(&room, n) == nil && !headroom.Full()
}

// ReserveResult is Reserve for the result of a command that has been applied. It exceeds the budget
// rather than lose the result, which expires when kept ends.
func (m *Client) ReserveResult(kept context.Context, held *int64, n int64) {
	if !m.account.Acquire(kept, n) {
		m.account.Charge(n)
	}
	*held += n
}

// ReserveReply is ReserveResult for a result that is of no use once the connection is closed. It
// reports whether the connection is open.
func (m *Client) ReserveReply(kept context.Context, held *int64, n int64) bool {
	kept, cancel := context.WithCancel(kept)
	defer cancel()
	defer context.AfterFunc(m.open, cancel)()
	m.ReserveResult(kept, held, n)
	return m.open.Err() == nil
}

// Release returns what was reserved for a reply. Count the reply as output first.
func (m *Client) Release(held *int64) {
	if *held != 0 {
		m.reply.Release()
		m.Refund(held)
	}
}

// Refund returns what Charge or Await has added to held.
func (m *Client) Refund(held *int64) {
	m.account.Release(*held)
	*held = 0
}

// Share is the memory of one buffer, in one of the two budgets.
type Share struct {
	bytes int
	large bool
	// output is set for unsent replies.
	output bool
}

// Bytes returns the size of the share.
func (h Share) Bytes() int { return h.bytes }

// Large reports whether the share is in the large budget.
func (h Share) Large() bool { return h.large }

// ResizeInput changes the size of a read buffer or a transaction, and may wait.
func (m *Client) ResizeInput(h *Share, bytes int) bool {
	m.refusal = nil
	large := bytes > smallBytes && (h.large || bytes > h.bytes && (bytes > LargeBytes || m.budgets.crowded(bytes-h.bytes)))
	return m.resize(h, Share{bytes, large, false}, func(n int64) bool { return m.growInput(bytes, n) })
}

// growInput takes n more bytes for input that will then have a given size. The grant is for its copy on the way to the leader. The n
// bytes are allocated at once and then measured, so a grant would count them twice.
func (m *Client) growInput(size int, n int64) bool {
	if m.Await(new(int64), n) != nil {
		return false
	}
	if size > LargeBytes {
		m.refusal = m.input.ReserveLeaving(budget.Buffer(size), budget.Buffer(n))
		if m.refusal != nil {
			m.account.Release(n)
		}
	}
	return m.refusal == nil
}

// Refusal returns an error if the last ResizeInput failed because the input exceeds the process's limit.
func (m *Client) Refusal() error {
	return m.refusal
}

// ResizeOutput changes the size of the unsent replies. Large ones have waited before they were built.
func (m *Client) ResizeOutput(h *Share, bytes int, large bool) bool {
	return m.resize(h, Share{bytes, large && bytes > LargeBytes || h.large && bytes > FreeBytes, true}, func(n int64) bool {
		if _, overdrawn := m.account.Held(); !overdrawn && (m.budgets.large.Excess() > m.budgets.large.Limit()+unreservedBytesMax || headroom.Full()) {
			return false
		}
		m.account.Charge(n)
		return true
	})
}

// Free returns a share.
func (m *Client) Free(h *Share) { m.resize(h, Share{}, nil) }

// resize changes a share, or returns false. Shrinking never fails.
func (m *Client) resize(h *Share, to Share, takeLarge func(n int64) bool) bool {
	small, large := to.bytes, 0
	if to.large {
		small, large = 0, to.bytes
	}
	if h.large {
		large -= h.bytes
	} else {
		small -= h.bytes
	}
	switch {
	case large > 0 && !takeLarge(int64(large)):
		return false
	case to.bytes < h.bytes:
		m.budgets.small.Add(int64(small))
	case small > 0 && m.evicted.Load(), !m.budgets.take(int64(small), m.backlog.Load()):
		return false
	}
	if h.output || to.output {
		m.backlog.Add(int64(small))
		m.account.AddUnread(int64(large))
	}
	m.account.Release(int64(max(-large, 0)))
	*h = to
	return true
}
