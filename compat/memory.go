package compat

import (
	"context"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
)

// largeBytes is the size above which a command, a transaction or a reply counts against Limits.LargeBytes.
const largeBytes = 4 << 20

// memory is a byte budget that the buffers of all connections share.
type memory struct {
	max  int64
	used atomic.Int64
}

// take reserves n bytes of the budget and reports whether they were available. A negative n returns bytes.
func (m *memory) take(n int) bool {
	if m.used.Add(int64(n)) > m.max && n > 0 {
		m.used.Add(int64(-n))
		return false
	}
	return true
}

// crowded reports whether n more bytes would leave less than half of the budget for small commands.
func (m *memory) crowded(n int) bool { return m.used.Load()+int64(n) > m.max/2 }

const (
	// smallBytes is the size up to which input never waits for memory.
	smallBytes = 128 << 10
	// memoryWaitMax is how long a command that has had no effect waits for memory.
	memoryWaitMax = 5 * time.Minute
	// unreservedBytesMax bounds the large replies that have not waited for their memory, such as
	// results that would have expired meanwhile.
	unreservedBytesMax = 1 << 30
)

var errNoMemory = errs.New(errs.MemoryLimit, "other large commands and replies have kept the node's memory")

// clientMemory is one client's access to the server's two budgets. Small buffers come from one that
// never waits, and large ones from one that does.
type clientMemory struct {
	*budget.Account
	s *Server
	// open ends when the connection is closed.
	open context.Context
}

// reserve waits for n bytes of the large budget, and adds them to held.
func (m *clientMemory) reserve(held *int64, n int64) error {
	ctx, cancel := context.WithTimeout(m.open, memoryWaitMax)
	defer cancel()
	if !m.Acquire(ctx, n) {
		return errNoMemory
	}
	*held += n
	return nil
}

// reserveResult is reserve for the result of a command that has been applied. It exceeds the budget
// rather than lose the result, which expires when kept ends.
func (m *clientMemory) reserveResult(kept context.Context, held *int64, n int64) {
	if !m.Acquire(kept, n) {
		m.Charge(n)
	}
	*held += n
}

// reserveReply is reserveResult for a result that is of no use once the connection is closed. It
// reports whether the connection is open.
func (m *clientMemory) reserveReply(kept context.Context, held *int64, n int64) bool {
	kept, cancel := context.WithCancel(kept)
	defer cancel()
	defer context.AfterFunc(m.open, cancel)()
	m.reserveResult(kept, held, n)
	return m.open.Err() == nil
}

// release returns what was reserved for a reply. Count the reply as output first.
func (m *clientMemory) release(held *int64) {
	if *held != 0 {
		m.Release(*held)
		*held = 0
	}
}

// share is the memory of one buffer, in one of the two budgets.
type share struct {
	bytes int
	large bool
}

// resizeInput changes the size of a read buffer or a transaction, and may wait.
func (m *clientMemory) resizeInput(h *share, bytes int) bool {
	large := bytes > smallBytes && (h.large || bytes > h.bytes && (bytes > largeBytes || m.s.memory.crowded(bytes-h.bytes)))
	return m.resize(h, share{bytes, large}, func(n int64) bool { return m.reserve(new(int64), n) == nil })
}

// resizeOutput changes the size of the unsent replies. Large ones have waited before they were built.
func (m *clientMemory) resizeOutput(h *share, bytes int, large bool) bool {
	return m.resize(h, share{bytes, large && bytes > largeBytes || h.large && bytes > outFree}, func(n int64) bool {
		used, _ := m.s.large.Usage()
		if _, overdrawn := m.Held(); !overdrawn && used > 2*m.s.large.Limit()+unreservedBytesMax {
			return false
		}
		m.Charge(n)
		return true
	})
}

func (m *clientMemory) free(h *share) { m.resize(h, share{}, nil) }

// resize changes a share, or returns false. Shrinking never fails.
func (m *clientMemory) resize(h *share, to share, takeLarge func(n int64) bool) bool {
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
		m.s.memory.used.Add(int64(small))
	case !m.s.memory.take(small):
		return false
	}
	m.Release(int64(max(-large, 0)))
	*h = to
	return true
}

func (s *Server) bufferBytes() int64 {
	large, _ := s.large.Usage()
	return s.memory.used.Load() + large
}
