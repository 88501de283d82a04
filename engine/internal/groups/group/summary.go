package group

import (
	"math"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// summary is what stays in memory of an evicted chunk. It is enough to count its entries and find its next deadline, expiry and retry
// without reading the row.
type summary struct {
	// at is the cluster time at which the chunk was evicted. The summary reflects all lease ends and expiries up to then.
	at int64
	// leaseEnd is the earliest deadline of a live lease, firstExpiry and lastExpiry bound the expiries.
	leaseEnd, firstExpiry, lastExpiry int64
	hash                              uint64 // hash of the chunk's stored row
	classes                           []entryClass
	parkedBytes                       uint64
	// offsets is a bitmap of the entries, from the word of Chunk.Base on. It is nil for a full chunk.
	offsets   []uint64
	noteBytes int32
	// deliveries is the highest number of deliveries that count against MaxDeliveries, among the chunk's messages whose lease has expired.
	// If MaxDeliveries is lowered to this value or less, the chunk must be read to dead-letter them.
	deliveries uint32
	released   uint32 // the same among the released messages
	coalesced  bool   // some message waits to be acknowledged with another of its concurrency key
	cancelled  bool   // some entry is already counted as cancelled, so the chunk cannot be counted as lost unread
}

// EntryKind classifies a message in the unacknowledged set, after expired leases have been processed.
type EntryKind uint8

const (
	KindLeased  EntryKind = iota // a live lease
	KindWaiting                  // released, or its lease has expired
	KindDeadLetter
	KindAcked // acknowledged ahead of the cursor
)

// Pending reports whether entries of this kind are in the Valkey pending list.
func (k EntryKind) Pending() bool { return k <= KindWaiting }

// Kind classifies an unacknowledged message by state, for the counts in a chunk's summary.
func (l *Lease) Kind() EntryKind {
	switch {
	case l.Running():
		return KindLeased
	case l.state == DeadLetter:
		return KindDeadLetter
	case l.state == AckedAhead:
		return KindAcked
	}
	return KindWaiting
}

// entryClass is one counter of an evicted chunk's summary: the number of its messages with one state, deployment and consumer.
type entryClass struct {
	dep uint64
	// due and dueLow are the due time and chunk-relative offset of the earliest retry among the messages that this counter covers. due is
	// order.Never if there is none.
	due      int64
	expiry   int64 // the earliest
	consumer uint32
	countMax uint32 // the highest delivery count, ignoring the maximum that XNACK FATAL sets
	n        uint16
	unsent   uint16 // those among them with Lease.unsent
	requeued uint16 // those among them with Lease.requeued
	low      uint16 // chunk-relative offset of the first message counted
	dueLow   uint16
	kind     EntryKind
}

// summarize returns the summary that stays in memory when the chunk is evicted. Lease ends up to now must have been processed. It also
// recomputes the chunk's consumerBits, oldest, idleRankMin and stream ID bounds.
func (c *Chunk) summarize(shift uint8, now int64, hash uint64) *summary {
	s := &summary{at: now, leaseEnd: order.Never, firstExpiry: order.Never, hash: hash, noteBytes: int32(c.noteBytes()), parkedBytes: c.parkedBytes()}
	c.consumerBits, c.oldest, c.idleRankMin = 0, now, now
	if size := 1 << shift; c.live < size {
		s.offsets = make([]uint64, max(size>>topic.WordShift, 1))
	}
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		c.extendIDBounds(l.streamID, len(s.classes) == 0)
		c.noteConsumer(l.consumer)
		if off := c.offset(l); s.offsets != nil {
			s.offsets[off>>topic.WordShift-c.Base>>topic.WordShift] |= topic.OffsetBit(off)
		}
		s.firstExpiry, s.lastExpiry = min(s.firstExpiry, l.expiry), max(s.lastExpiry, l.expiry)
		s.coalesced, s.cancelled = s.coalesced || l.coalesced, s.cancelled || l.Cancelled()
		k := s.classOf(l)
		k.n++
		if l.unsent() {
			k.unsent++
		}
		if l.requeued() {
			k.requeued++
		}
		k.expiry = min(k.expiry, l.expiry)
		if l.count != math.MaxUint32 {
			k.countMax = max(k.countMax, l.count)
		}
		if k.kind.Pending() {
			c.oldest, c.idleRankMin = min(c.oldest, l.deliveredAt), min(c.idleRankMin, l.idleRank(l.state == Released))
		}
		if k.kind == KindLeased {
			s.leaseEnd = min(s.leaseEnd, l.deadline)
		}
		if k.kind == KindWaiting && l.Due() < k.due {
			k.due, k.dueLow = l.Due(), l.low
		}
		if k.kind == KindWaiting && l.state == Leased {
			s.deliveries = max(s.deliveries, l.count-l.exempt)
		} else if l.awaitsRetry() {
			s.released = max(s.released, l.count-l.exempt)
		}
	}
	return s
}

// markedEntries counts the entries of an evicted chunk whose messages are marked as removed.
func (g *Group) markedEntries(c *Chunk) (n uint64) {
	if c.Summary.offsets == nil {
		return g.Topic.MarksIn(c.Base, g.EndOf(c))
	}
	for i, word := range c.Summary.offsets {
		n += uint64(bits.OnesCount64(word & g.Topic.MarkWord(c.Base+uint64(i)<<topic.WordShift)))
	}
	return n
}

// classOf returns the summary's counter for entries with l's state, deployment and consumer, adding it if needed.
func (s *summary) classOf(l *Lease) *entryClass {
	kind := l.Kind()
	for i := len(s.classes) - 1; i >= 0; i-- {
		if k := &s.classes[i]; k.kind == kind && k.dep == l.dep && k.consumer == l.consumer {
			return k
		}
	}
	s.classes = append(s.classes, entryClass{dep: l.dep, due: order.Never, expiry: order.Never, consumer: l.consumer, low: l.low, kind: kind})
	return &s.classes[len(s.classes)-1]
}

// Current reports whether an evicted chunk's summary, including its hash, is still accurate: no lease has ended and no entry has expired by
// now.
func (s *summary) Current(now int64) bool { return now < min(s.leaseEnd, s.firstExpiry) }

// expired reports whether all entries of an evicted chunk have expired by now. It is false if one may
// have become a dead letter, which can have a longer retention.
func (c *Chunk) expired(now int64) bool {
	s := c.Summary
	return s.lastExpiry <= now && s.leaseEnd == order.Never && !s.cancelled && !c.mayParkOnExpiry(now)
}

func (c *Chunk) mayParkOnExpiry(now int64) bool {
	s := c.Summary
	return s.firstExpiry <= now && c.group.parksOnExpiry() && s.has(func(k entryClass) bool { return k.kind.Pending() })
}

func (s *summary) has(wanted func(k entryClass) bool) bool {
	return slices.ContainsFunc(s.classes, wanted)
}

// MayPend reports whether a chunk may have pending entries at now.
func (c *Chunk) MayPend(now int64) bool {
	return !c.Evicted() || !c.expired(now) && c.Summary.has(func(k entryClass) bool { return k.kind.Pending() })
}

// mayHaveDeadLetters reports whether a chunk may have dead letters at now.
func (c *Chunk) mayHaveDeadLetters(now int64) bool {
	s := c.Summary
	return s == nil || !c.expired(now) &&
		(s.leaseEnd <= now || c.mayParkOnExpiry(now) || s.has(func(k entryClass) bool { return k.kind == KindDeadLetter }))
}

// firstRetry returns the timer for the earliest retry among an evicted chunk's entries with one state, deployment and consumer.
func (c *Chunk) firstRetry(k *entryClass) order.Timer {
	return order.Timer{At: k.due, Off: c.Base + uint64(k.dueLow)}
}

// classDue returns the summary counter (entryClass) of an evicted chunk whose earliest retry is timer t, or nil if the timer is stale.
func (c *Chunk) classDue(t order.Timer) *entryClass {
	for i := range c.Summary.classes {
		if k := &c.Summary.classes[i]; c.firstRetry(k) == t {
			return k
		}
	}
	return nil
}

// AheadIn counts the messages of an evicted chunk that no cursor has passed. ok is false if that cannot be computed from the summary,
// without reading the chunk.
func (g *Group) AheadIn(c *Chunk) (n int, ok bool) {
	return g.aheadWhere(c, func(uint64, uint64) bool { return true })
}

// aheadWhere is AheadIn for the deployments that match. matches also gets the offset of one of their entries.
func (g *Group) aheadWhere(c *Chunk, matches func(dep, off uint64) bool) (n int, ok bool) {
	for _, k := range c.Summary.classes {
		first := c.Base + uint64(k.low)
		switch from, to, _ := g.Unread(k.dep, first); {
		case from >= g.EndOf(c):
		case from > first || to < g.EndOf(c):
			return 0, false
		case matches(k.dep, first):
			n += int(k.n)
		}
	}
	return n, true
}

// passEvicted lets a cursor that moves over [from, to) pass an evicted chunk of only dead letters, or only acknowledged messages,
// without reading it. It reports whether it could. passes selects the cursor's deployments, as in aheadWhere.
func (g *Group) passEvicted(c *Chunk, from, to uint64, passes func(dep, off uint64) bool) bool {
	if !c.Evicted() || c.Base < from || g.EndOf(c) > to {
		return false
	}
	only := func(kind EntryKind) bool { return !c.Summary.has(func(k entryClass) bool { return k.kind != kind }) }
	switch n, ok := g.aheadWhere(c, passes); {
	case only(KindDeadLetter):
		g.ahead -= n
		return ok
	case only(KindAcked) && n == c.live:
		return g.discard(c, EntryKind.lossOnExpiry)
	}
	return false
}

// discard removes all messages of an evicted chunk without reading them. It does nothing and returns false if one of the group's cursors
// points into the chunk, or it has a cancelled entry. lost maps a message's state to the reason under which it is counted as lost.
func (g *Group) discard(c *Chunk, lost func(EntryKind) proto.LossReason) bool {
	ahead, ok := g.AheadIn(c)
	if !ok || c.Summary.cancelled {
		return false
	}
	for _, k := range c.Summary.classes {
		n := int(k.n)
		if k.kind != KindAcked {
			g.Lose(lost(k.kind), uint64(n))
		}
		switch k.kind {
		case KindLeased:
			g.countInflight(-n)
		case KindDeadLetter:
			g.countDeadLetters(-n)
		case KindAcked:
			g.ackedAhead -= n
		case KindWaiting:
		}
		if k.consumer != 0 {
			g.byNum[k.consumer].pending -= n
		}
	}
	if g.keyIndex != nil && c.Summary.has(func(k entryClass) bool { return k.kind != KindAcked }) {
		g.keyIndex.ChunkRemoved(c.Base, g.EndOf(c))
	}
	g.ahead -= ahead
	g.tracked -= c.live
	g.shard.Held -= c.live
	g.indexed -= len(c.Summary.classes)
	g.noteBytes -= int(c.Summary.noteBytes)
	g.parkedBytes -= c.Summary.parkedBytes
	g.unkeep(c.Base, g.EndOf(c))
	c.live, g.dirty = 0, true
	g.deleteChunk(c)
	return true
}
