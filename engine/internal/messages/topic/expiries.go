package topic

import (
	"sort"

	"tercet.dev/tercet/engine/internal/storage/block"
)

// expirySpans holds the last expiry of each span of about spanMessages offsets. With mixed retentions, a search uses it to pass expired
// blocks that no checkpoint has deleted yet. It covers the blocks that this process has appended, and only saves reads.
type expirySpans struct {
	closed []expirySpan
	open   expirySpan
}

type expirySpan struct {
	from, to uint64
	last     int64
}

const (
	spanMessages = 512
	// spansMax bounds a topic's spans. The oldest are forgotten.
	spansMax = 1 << 16
)

// noteExpiry adds a new block to the spans.
func (t *Topic) noteExpiry(b *block.Block) {
	if !t.expires {
		return
	}
	s := &t.spans
	if full := s.open.to-s.open.from >= spanMessages; full || s.open.to != b.Base {
		if full {
			s.closed = append(s.closed[max(s.search(t.floor.Offset), len(s.closed)-spansMax):], s.open)
		}
		s.open = expirySpan{from: b.Base}
	}
	s.open.to, s.open.last = b.End(), max(s.open.last, b.LastExpiry)
}

// search returns the index of the first closed span that ends above off.
func (s *expirySpans) search(off uint64) int {
	return sort.Search(len(s.closed), func(i int) bool { return s.closed[i].to > off })
}

// skip returns the first offset from off on that may not have expired.
func (s *expirySpans) skip(off uint64, now int64) uint64 {
	for i := s.search(off); i < len(s.closed) && s.closed[i].from <= off && s.closed[i].last <= now; i++ {
		off = s.closed[i].to
	}
	return off
}

// skipBack returns the lowest offset from which all messages below end are known to have expired.
func (s *expirySpans) skipBack(end uint64, now int64) uint64 {
	for i := min(s.search(end-1), len(s.closed)-1); i >= 0; i-- {
		span := s.closed[i]
		if end <= span.from || end > span.to || span.last > now {
			break
		}
		end = span.from
	}
	return end
}
