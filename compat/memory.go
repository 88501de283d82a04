package compat

import "sync/atomic"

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

// share records how many bytes one buffer has reserved, and in which of the server's two memory budgets (Server.memory or Server.large).
type share struct {
	from  *memory
	bytes int
}

// resize changes the buffer's reservation to bytes. If large is set, a reservation above largeBytes moves to the separate budget
// Server.large, so that it cannot starve other clients. resize returns false, changing nothing, if the budget is exhausted.
func (h *share) resize(s *Server, bytes int, large bool) bool {
	to := &s.memory
	if large && bytes > largeBytes || h.from == &s.large && bytes > outFree {
		to = &s.large
	}
	switch {
	case to == h.from:
		if !to.take(bytes - h.bytes) {
			return false
		}
	// A shrinking buffer moves to the other budget without a limit check, because shrinking must not fail.
	case bytes < h.bytes:
		to.used.Add(int64(bytes))
		h.from.take(-h.bytes)
	case !to.take(bytes):
		return false
	case h.from != nil:
		h.from.take(-h.bytes)
	}
	h.from, h.bytes = to, bytes
	return true
}

func (h *share) release() {
	if h.from != nil {
		h.from.take(-h.bytes)
	}
	*h = share{}
}

func (s *Server) bufferBytes() int64 { return s.memory.used.Load() + s.large.used.Load() }
