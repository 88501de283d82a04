// Package unacked is a group's unacknowledged set: the messages that it has delivered or parked, and not finished with.
//
// The messages are in chunks by offset, which are paged to the store. The set counts them, and has a timer for each
// lease end, retry and expiry. It does not decide what happens to a message. The group applies an event of package
// life, and passes the effects to Set.Apply, which keeps everything here in step.
//
// Timed events take effect lazily, which is called folding. When a replica folds, and which chunks it has in memory,
// must not show in any result, row or hash (I21).
//
// change.go has all that changes replicated state, and invariants_on.go what must always hold.
package unacked

import (
	"iter"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/cursor"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// An Owner is the group, as far as its set needs it.
type Owner interface {
	// View returns a message as it would be after GiveUpOrExpire, and false if that would remove it.
	View(off uint64, m *life.Message, now int64) (life.Message, bool)
	// GiveUpOrExpire parks or ends a message that is out of deliveries or out of time by now, and reports whether it is.
	GiveUpOrExpire(off uint64, m *life.Message, now int64) bool
	// ParksOnExpiry reports whether some pending messages may become dead letters when they expire.
	ParksOnExpiry() bool
	// Lose counts the messages of a chunk that is removed unread.
	Lose(why proto.LossReason, n uint64)
	// Changed reports a change of one message, and Removed that of a whole chunk, while the set is watched.
	Changed(off uint64)
	Removed(from, to uint64)
	// String names the group in errors.
	String() string
}

// Group has what a set shares with the rest of its group.
type Group struct {
	Owner     Owner
	Topic     *topic.Topic
	Inc       uint64
	Cursors   *cursor.Set
	Consumers *consumer.Set
}

// Counts has the number of messages of each kind, as of the last fold.
type Counts [life.KindNone]int

// Pending counts the messages in Valkey's pending list.
func (c *Counts) Pending() int { return c[life.KindLeased] + c[life.KindWaiting] }

// Held counts all messages except dead letters.
func (c *Counts) Held() int { return c.Pending() + c[life.KindFinished] }

// Set is the unacknowledged set of one group. Call Init first.
type Set struct {
	group Group
	pager *Pager
	// totals counts the messages of all sets in the shard.
	totals *Counts

	chunks    map[uint64]*Chunk
	keys      []uint64              // of chunks, sorted
	lastChunk atomic.Pointer[Chunk] // atomic because concurrent queries also update it
	gone      []uint64              // keys of the deleted chunks whose rows the next checkpoint deletes

	counts Counts
	ahead  int
	timers timers
	// retained has the offsets of the messages with life.Message.Retained.
	retained topic.OffsetSet
	notices  notices
	// errorBytes and parkedBytes are the totals of the chunks' error texts and sizes.
	errorBytes  int
	parkedBytes uint64
	// clone is a script's private copy. Only the script's goroutine writes the field, under the read lock.
	clone  *Set
	folded foldMark
	// A chunk covers 1<<shift offsets.
	shift           uint8
	dirty, watched  bool
	mayHaveRedriven bool
}

// Len counts the messages in any state.
func (s *Set) Len() int { return s.counts.Held() + s.counts[life.KindDeadLetter] }

// Held counts the messages except dead letters.
func (s *Set) Held() int { return s.counts.Held() }

// Pending counts the messages in Valkey's pending list, as of the last fold.
func (s *Set) Pending() int { return s.counts.Pending() }

// Inflight counts the leases that had not ended at the last fold.
func (s *Set) Inflight() int { return s.counts[life.KindLeased] }

// DeadLetters counts the dead letters as of the last fold.
func (s *Set) DeadLetters() int { return s.counts[life.KindDeadLetter] }

// Finished counts the messages that stay only until a cursor passes them.
func (s *Set) Finished() int { return s.counts[life.KindFinished] }

// Ahead counts the messages that no cursor has passed, such as those received by ID.
func (s *Set) Ahead() int { return s.ahead }

// Retained returns the offsets of the dead letters, including redriven ones, that outlive their retention.
func (s *Set) Retained() topic.OffsetSet { return s.retained }

// ParkedBytes returns the size of the unfinished messages that were parked undelivered.
func (s *Set) ParkedBytes() uint64 { return s.parkedBytes }

// MayHaveRedriven reports whether a pending message may have been redriven. It stays set after that is gone.
func (s *Set) MayHaveRedriven() bool { return s.mayHaveRedriven }

// Dirty reports whether the set has changed since MarkClean.
func (s *Set) Dirty() bool { return s.dirty }

// ChunkSize returns the number of offsets that a chunk covers.
func (s *Set) ChunkSize() uint64 { return 1 << s.shift }

// ChunkCount counts the chunks.
func (s *Set) ChunkCount() int { return len(s.keys) }

// ChunkAt returns the chunk that covers an offset, or nil. It may be evicted.
func (s *Set) ChunkAt(off uint64) *Chunk {
	key := off >> s.shift
	if c := s.lastChunk.Load(); c != nil && c.key == key {
		return c
	}
	c := s.chunks[key]
	if c != nil {
		s.lastChunk.Store(c)
	}
	return c
}

// Find returns the message at an offset, or nil. The pointer is valid until the next Add or eviction.
func (s *Set) Find(off uint64) *life.Message {
	if c := s.ChunkAt(off); c != nil {
		return c.open().find(off)
	}
	return nil
}

// Locate returns the resident message at an offset, or else the evicted chunk that covers it, or neither. It reads
// nothing.
func (s *Set) Locate(off uint64) (*life.Message, *Chunk) {
	switch c := s.ChunkAt(off); {
	case c == nil:
		return nil, nil
	case c.Evicted():
		return nil, c
	default:
		return c.own().find(off), nil
	}
}

// ChunksIn yields the chunks that overlap the offsets [from, to) in order, evicted ones too. The loop may delete the
// chunk that it is given.
func (s *Set) ChunksIn(from, to uint64) iter.Seq[*Chunk] {
	return func(yield func(*Chunk) bool) {
		for i, _ := slices.BinarySearch(s.keys, from>>s.shift); i < len(s.keys); {
			c := s.chunks[s.keys[i]]
			if max(c.base, from) >= to || !yield(c) {
				return
			}
			if c.live > 0 {
				i++
			}
		}
	}
}

// Chunks is ChunksIn for all offsets.
func (s *Set) Chunks() iter.Seq[*Chunk] { return s.ChunksIn(0, order.Endless) }

// Outermost returns the first and the last chunk that overlap the offsets [from, to), or nil.
func (s *Set) Outermost(from, to uint64) (first, last *Chunk) {
	i, _ := slices.BinarySearch(s.keys, from>>s.shift)
	end, _ := slices.BinarySearch(s.keys, (to+1<<s.shift-1)>>s.shift)
	if i >= end {
		return nil, nil
	}
	return s.chunks[s.keys[i]], s.chunks[s.keys[end-1]]
}

// Each visits all messages in order. It reads every evicted chunk.
func (s *Set) Each(visit func(off uint64, m *life.Message)) {
	for c := range s.Chunks() {
		c.Each(visit)
	}
}

// EachAt is Each for a query, which cannot fold. It omits the chunks that have expired by now, and those whose summary
// is still accurate and satisfies summarized.
func (s *Set) EachAt(now int64, summarized func(c *Chunk) bool, visit func(off uint64, m *life.Message)) {
	for c := range s.Chunks() {
		if !c.Expired(now) && !(c.Summarized(now) && summarized(c)) {
			c.Each(visit)
		}
	}
}

// First returns the offset of the first message. There must be one.
func (s *Set) First() uint64 {
	c := s.chunks[s.keys[0]]
	if c.Evicted() {
		return c.base + uint64(c.summary.Classes[0].first)
	}
	return c.offset(&c.slots[slices.IndexFunc(c.slots, func(m life.Message) bool { return m.Exists() })])
}

// NextMissing returns the first offset from off on that the set does not have. It does not read full chunks.
func (s *Set) NextMissing(off uint64) uint64 {
	for {
		switch c := s.ChunkAt(off); {
		case c != nil && c.Full():
			off = c.End()
		case s.Find(off) != nil:
			off++
		default:
			return off
		}
	}
}

// InflightAt counts the leases that are live at now.
func (s *Set) InflightAt(now int64) (n int) {
	s.EachAt(now, func(c *Chunk) bool {
		for _, k := range c.summary.Classes {
			if k.Kind == life.KindLeased {
				n += int(k.N)
			}
		}
		return true
	}, func(_ uint64, m *life.Message) {
		if m.HasLease() && m.Deadline() > now && m.Expiry() > now {
			n++
		}
	})
	return n
}

// LiveLeases is InflightAt for a holder of the write lock. It scans only if a lease end or an expiry is due.
func (s *Set) LiveLeases(now int64) int {
	if s.NextRoom() <= now {
		return s.InflightAt(now)
	}
	return s.Inflight()
}

// Requeued counts the messages with life.Message.Requeued as of the last fold, without reading a chunk.
func (s *Set) Requeued() (n int) {
	for _, c := range s.chunks { // the order does not affect a sum
		for _, k := range c.Classes() {
			n += int(k.Requeued)
		}
		for i := range c.slots {
			if c.slots[i].Requeued() {
				n++
			}
		}
	}
	return n
}

// NeverDelivered is Requeued for life.Message.NeverDelivered.
func (s *Set) NeverDelivered() (n int) {
	for _, c := range s.chunks { // the order does not affect a sum
		for _, k := range c.Classes() {
			n += int(k.NeverDelivered)
		}
		for i := range c.slots {
			if m := &c.slots[i]; m.DeadLetter() && m.NeverDelivered() {
				n++
			}
		}
	}
	return n
}

// ParkedBytesAt returns ParkedBytes as a fold would leave it.
func (s *Set) ParkedBytesAt(now int64) (n uint64) {
	if s.parkedBytes == 0 || !s.MayEndBy(now) {
		return s.parkedBytes
	}
	for c := range s.Chunks() {
		if c.Summarized(now) {
			n += c.summary.parkedBytes
		} else if !c.Expired(now) {
			open := c.open()
			c.Each(func(off uint64, m *life.Message) {
				if v, there := s.group.Owner.View(off, m, now); there {
					n += uint64(open.sizeOf(&v))
				}
			})
		}
	}
	return n
}
