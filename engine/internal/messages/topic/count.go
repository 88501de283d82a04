package topic

import (
	"maps"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// rangeCount is the number and size of the live entries in a range of offsets. It is valid for times in [from, until).
type rangeCount struct {
	n, bytes    uint64
	from, until int64
	// first and to are the counted range of offsets, and marks is how many removed messages it had then. They are used to detect a stale
	// count.
	first, to, marks uint64
}

// countRange counts the live entries in [from, to) by examining each one.
func (ts *Set) countRange(t *Topic, from, to uint64, now int64) (c rangeCount, err error) {
	c.until = order.Never
	for off := from; off < to; {
		b, err := ts.BlockFor(t, off)
		if err != nil {
			return c, err
		}
		if b == nil {
			break
		}
		if b.LastExpiry <= now {
			c.from = max(c.from, b.LastExpiry)
			off = t.spans.skip(b.End(), now)
			if off > b.End() {
				c.from = now
			}
			continue
		}
		for off = max(off, b.Base); off < min(b.End(), to); off++ {
			switch at := b.Expiry(uint32(off - b.Base)); {
			case t.marked > 0 && t.Removed(off):
			case at <= now:
				c.from = max(c.from, at)
			default:
				c.n++
				c.bytes += b.SizeOf(uint32(off - b.Base))
				c.until = min(c.until, at)
			}
		}
	}
	return c, nil
}

// Length is the number of entries that exist at now.
func (ts *Set) Length(t *Topic, now int64) (uint64, error) {
	return ts.LiveBelow(t, t.next, now)
}

// LiveBelow counts the entries below an offset that exist at now.
func (ts *Set) LiveBelow(t *Topic, to uint64, now int64) (uint64, error) {
	off := t.first
	if t.expires && !t.expiresOutOfOrder {
		b, i, err := ts.FirstLive(t, nil, off, now, ts.Store.Applying)
		if err != nil || b == nil {
			return 0, err
		}
		off = b.Base + uint64(i) // entries expire in order, so none after this one has expired
	}
	if !t.expiresOutOfOrder {
		return max(to, off) - off - t.MarksIn(off, to), nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	first := max(t.first, t.gone) >> store.ChunkShift
	n := uint64(0)
	for key := first; key<<store.ChunkShift < to; key++ {
		if to < min((key+1)<<store.ChunkShift, t.next) {
			c, err := ts.countRange(t, max(key<<store.ChunkShift, t.first, t.gone), to, now)
			return n + c.n, err
		}
		c, err := ts.countChunk(t, key, now)
		if err != nil {
			return 0, err
		}
		n += c
	}
	return n, nil
}

// countChunk counts the entries in a chunk of offsets that are live at now. Out-of-order expiry makes that a full scan, so the count is
// cached until one of them expires or is removed. countMu must be held.
func (ts *Set) countChunk(t *Topic, key uint64, now int64) (uint64, error) {
	from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next)
	c := t.cachedCount(key, now)
	if c.to < to {
		more, err := ts.countRange(t, c.to, to, now)
		if err != nil {
			return 0, err
		}
		c = rangeCount{n: c.n + more.n, bytes: c.bytes + more.bytes, from: max(c.from, more.from), until: min(c.until, more.until),
			first: from, to: to, marks: t.MarksIn(from, to)}
		if t.counts == nil {
			t.counts = make(map[uint64]rangeCount)
		}
		if first := max(t.first, t.gone) >> store.ChunkShift; uint64(len(t.counts)) > t.next>>store.ChunkShift-first+1 {
			maps.DeleteFunc(t.counts, func(key uint64, _ rangeCount) bool { return key < first })
		}
		t.counts[key] = c
	}
	return c.n, nil
}

// OffsetAfter returns the offset after the first n entries that are live at now. At least n must exist. It skips whole chunks by their
// counts and scans only the last one.
func (ts *Set) OffsetAfter(t *Topic, n uint64, now int64) (off uint64, err error) {
	var b *block.Block
	var i uint32
	off = t.first
	if t.expires {
		if b, i, err = ts.FirstLive(t, nil, off, now, true); err != nil || b == nil {
			return off, err
		}
		off = b.Base + uint64(i)
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	for {
		end := min((off>>store.ChunkShift+1)<<store.ChunkShift, t.next)
		live := end - off - t.MarksIn(off, end)
		if t.expiresOutOfOrder {
			if live, err = ts.countChunk(t, off>>store.ChunkShift, now); err != nil {
				return off, err
			}
		}
		if live >= n || end == t.next {
			break
		}
		n -= live
		off = end
	}
	if !t.expiresOutOfOrder {
		for ; n > 0; off++ {
			if !t.Removed(off) {
				n--
			}
		}
		return off, nil
	}
	key := off >> store.ChunkShift
	for range n {
		if b, i, err = ts.FirstLive(t, b, off, now, false); err != nil || b == nil {
			return off, err
		}
		off = b.Base + uint64(i) + 1
	}
	// The caller is about to trim these n entries, so subtract them from the chunk's cached count. Otherwise every XADD with MAXLEN would
	// rescan the chunk.
	c := t.counts[key]
	c.n, c.first, c.marks = c.n-n, off, t.MarksIn(off, c.to)
	t.counts[key] = c
	return off, nil
}

// Message counts exclude expired and removed messages, even those after a live one. If a topic's messages expire out of order
// (Topic.ExpiresOutOfOrder), counting reads every block header, so countChunk caches the result per chunk of offsets.

// LiveFrom counts the messages that are live at now, from off to the end of the topic. The message at off must be live.
func (ts *Set) LiveFrom(t *Topic, off uint64, now int64) (uint64, error) {
	if !t.expiresOutOfOrder {
		return t.next - off - t.MarksIn(off, t.next), nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	total := uint64(0)
	for key := off >> store.ChunkShift; key<<store.ChunkShift < t.next; key++ {
		n, err := ts.countChunk(t, key, now)
		if err != nil {
			return 0, err
		}
		if from, to := max(key<<store.ChunkShift, t.first, t.gone), min((key+1)<<store.ChunkShift, t.next); off > from {
			if n == to-from {
				n = to - off
			} else {
				c, err := ts.countRange(t, off, to, now)
				if err != nil {
					return 0, err
				}
				n = c.n
			}
		}
		total += n
	}
	return total, nil
}

// Depth returns the number of live messages from offset first, whose message must be live. If a cheap upper bound on that number is at most
// enough, it returns the bound instead. Only Apply may call it.
func (ts *Set) Depth(t *Topic, first, enough uint64) (uint64, error) {
	if bound := min(t.next-first, t.depth.live+t.next-t.depth.next); bound <= enough {
		return bound, nil
	}
	n, err := ts.LiveFrom(t, first, ts.Store.Stamp.Cluster)
	if err == nil {
		t.depth = depthBound{n, t.next}
	}
	return n, err
}

// SlowToCount returns the topics for which a query would read the headers of more than one chunk,
// unless their counts are cached.
func (ts *Set) SlowToCount(q *proto.Query) (topics []*Topic) {
	add := func(t *Topic) {
		if t != nil && t.expiresOutOfOrder && t.next-max(t.first, t.gone) > store.ChunkMask {
			topics = append(topics, t)
		}
	}
	switch q.Kind {
	case proto.QueryTopic, proto.QueryGroup, proto.QueryGroups, proto.QueryBacklogs:
		add(ts.ByName[q.Topic])
	case proto.QueryTopics, proto.QueryAllGroups:
		for _, t := range ts.ByName {
			add(t)
		}
	}
	return topics
}

// WarmChunk caches the count of a topic's first chunk from number key on, and returns the number to
// continue at.
func (ts *Set) WarmChunk(t *Topic, key uint64, now int64) (next uint64, more bool) {
	key = max(key, max(t.first, t.gone)>>store.ChunkShift)
	if ts.Store.DB == nil || ts.ByInc[t.Inc] != t || key<<store.ChunkShift >= t.next {
		return 0, false
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	_, err := ts.countChunk(t, key, max(now, ts.Store.Stamp.Cluster))
	return key + 1, err == nil // the query will hit the same error and report it
}

// MeasureChunk returns the count and size of a chunk's live messages, and subtracts the offsets that it scans from budget. With no budget
// left it returns only what is cached.
func (ts *Set) MeasureChunk(inc, key uint64, now int64, budget *int64) (n, bytes uint64, err error) {
	t := ts.ByInc[inc]
	if ts.Store.DB == nil || t == nil || key<<store.ChunkShift >= t.next || (key+1)<<store.ChunkShift <= max(t.first, t.gone) {
		return 0, 0, nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	now = max(now, ts.Store.Stamp.Cluster)
	cached := t.cachedCount(key, now)
	if *budget <= 0 {
		return cached.n, cached.bytes, nil
	}
	if _, err := ts.countChunk(t, key, now); err != nil {
		return 0, 0, err
	}
	c := t.cachedCount(key, now)
	*budget -= int64(c.to - cached.to)
	return c.n, c.bytes, nil
}

// StreamShape is a stream's first ID and length, from which a group's lag is computed.
type StreamShape struct {
	First  proto.StreamID
	Length uint64
}

// Shape returns a stream's length and first ID at cluster time now.
func (ts *Set) Shape(t *Topic, now int64) (s StreamShape, err error) {
	if s.Length, err = ts.Length(t, now); err == nil {
		s.First, err = ts.FirstID(t, now)
	}
	return s, err
}
