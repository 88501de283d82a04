package unacked

import (
	"math"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
)

// A Summary is what stays in memory of an evicted chunk. It is enough to count the messages and to find their next
// lease end, retry and expiry without reading the row. It does not change, and each eviction makes a new one.
type Summary struct {
	Classes []Class
	// UsedByLapsed is the highest life.Message.Used among the messages whose lease has run out, and UsedByReleased among
	// those that await a retry. If the limit on deliveries is lowered that far, the chunk must be read.
	UsedByLapsed, UsedByReleased uint32

	// at is the time of the eviction. The summary reflects all lease ends and expiries up to then.
	at int64
	// leaseEnd is the earliest deadline of a live lease, and firstExpiry and lastExpiry bound the expiries.
	leaseEnd, firstExpiry, lastExpiry int64
	hash                              uint64 // of the chunk's row
	parkedBytes                       uint64
	// offsets is a bitmap of the messages, from the word of the chunk's base on. It is nil for a full chunk.
	offsets    []uint64
	errorBytes int32
	coalesced  bool // some message is coalesced
	cancelled  bool // some message is already counted as cancelled, so the chunk cannot be counted as lost unread
}

// A Class counts the messages of an evicted chunk that have one kind, deployment and consumer.
type Class struct {
	Dep uint64
	// Due is the time of the earliest retry or order.Never, and Expiry the earliest expiry.
	Due, Expiry int64
	Consumer    uint32
	// CountMax is the highest delivery count, apart from the maximum that XNACK FATAL sets.
	CountMax uint32
	// N counts all, and the others those for which life.Message's methods of the same names hold.
	N, NeverDelivered, Requeued uint16
	// first and firstDue are the positions of the first message and of the earliest retry.
	first, firstDue uint16
	Kind            life.Kind
}

// summarize returns the summary of a chunk that is folded up to now. It also makes the chunk's own bounds exact.
func (c *Chunk) summarize(now int64, hash uint64) *Summary {
	s := &Summary{at: now, leaseEnd: order.Never, firstExpiry: order.Never, hash: hash,
		errorBytes: int32(c.errorBytes()), parkedBytes: c.parkedBytes()}
	c.consumerBits, c.oldest, c.idleRankMin = 0, now, now
	if !c.Full() {
		s.offsets = make([]uint64, max(c.set.ChunkSize()>>topic.WordShift, 1))
	}
	for i := range c.slots {
		m := &c.slots[i]
		if !m.Exists() {
			continue
		}
		c.extendIDBounds(m.StreamID(), len(s.Classes) == 0)
		c.noteConsumer(m.Consumer())
		if m.Pending() {
			c.oldest, c.idleRankMin = min(c.oldest, m.DeliveredAt()), min(c.idleRankMin, m.IdleRank(m.Released()))
		}
		if off := c.offset(m); s.offsets != nil {
			s.offsets[off>>topic.WordShift-c.base>>topic.WordShift] |= topic.OffsetBit(off)
		}
		s.add(m)
	}
	return s
}

func (s *Summary) add(m *life.Message) {
	s.firstExpiry, s.lastExpiry = min(s.firstExpiry, m.Expiry()), max(s.lastExpiry, m.Expiry())
	s.coalesced, s.cancelled = s.coalesced || m.Coalesced(), s.cancelled || m.Cancelled()
	switch {
	case m.Running():
		s.leaseEnd = min(s.leaseEnd, m.Deadline())
	case m.HasLease():
		s.UsedByLapsed = max(s.UsedByLapsed, m.Used())
	case m.AwaitsRetry():
		s.UsedByReleased = max(s.UsedByReleased, m.Used())
	}
	s.classOf(m).Add(m)
}

// Add counts a message.
func (k *Class) Add(m *life.Message) {
	k.N++
	k.Expiry = min(k.Expiry, m.Expiry())
	if m.NeverDelivered() {
		k.NeverDelivered++
	}
	if m.Requeued() {
		k.Requeued++
	}
	if m.Count() != math.MaxUint32 {
		k.CountMax = max(k.CountMax, m.Count())
	}
	if k.Kind == life.KindWaiting && m.Due() < k.Due {
		k.Due, k.firstDue = m.Due(), m.Position()
	}
}

func (s *Summary) classOf(m *life.Message) *Class {
	kind := m.Kind()
	for i := len(s.Classes) - 1; i >= 0; i-- {
		if k := &s.Classes[i]; k.Kind == kind && k.Dep == m.Dep() && k.Consumer == m.Consumer() {
			return k
		}
	}
	s.Classes = append(s.Classes,
		Class{Dep: m.Dep(), Due: order.Never, Expiry: order.Never, Consumer: m.Consumer(), first: m.Position(), Kind: kind})
	return &s.Classes[len(s.Classes)-1]
}

// Summary returns nil unless the chunk is evicted.
func (c *Chunk) Summary() *Summary { return c.summary }

// Classes returns those of the summary, or none.
func (c *Chunk) Classes() []Class {
	if !c.Evicted() {
		return nil
	}
	return c.summary.Classes
}

// Has reports whether an evicted chunk has a wanted class.
func (c *Chunk) Has(wanted func(k Class) bool) bool {
	return slices.ContainsFunc(c.summary.Classes, wanted)
}

// MayHave is Has, and true for a resident chunk.
func (c *Chunk) MayHave(wanted func(k Class) bool) bool { return !c.Evicted() || c.Has(wanted) }

func (c *Chunk) only(kind life.Kind) bool {
	return !c.Has(func(k Class) bool { return k.Kind != kind })
}

// IsPending selects the classes in Valkey's pending list.
func IsPending(k Class) bool { return k.Kind.Pending() }

// Summarized reports whether the chunk is evicted, and no lease has ended and no message has expired in it by now.
func (c *Chunk) Summarized(now int64) bool {
	return c.Evicted() && now < min(c.summary.leaseEnd, c.summary.firstExpiry)
}

// Expired reports whether the chunk is evicted, and all its messages have expired by now. It is false if one may have
// become a dead letter, which can have a longer retention.
func (c *Chunk) Expired(now int64) bool {
	s := c.summary
	return s != nil && s.lastExpiry <= now && s.leaseEnd == order.Never && !s.cancelled && !c.mayParkOnExpiry(now)
}

func (c *Chunk) mayParkOnExpiry(now int64) bool {
	return c.summary.firstExpiry <= now && c.set.group.Owner.ParksOnExpiry() && c.Has(IsPending)
}

// MayPend reports whether the chunk may have pending messages at now.
func (c *Chunk) MayPend(now int64) bool { return !c.Expired(now) && c.MayHave(IsPending) }

// MayHaveDeadLetters reports whether the chunk may have dead letters at now.
func (c *Chunk) MayHaveDeadLetters(now int64) bool {
	return !c.Expired(now) && (c.MayHave(func(k Class) bool { return k.Kind == life.KindDeadLetter }) ||
		c.summary.leaseEnd <= now || c.mayParkOnExpiry(now))
}

// MayHaveLeases reports whether the chunk may have a lease with a deadline.
func (c *Chunk) MayHaveLeases() bool { return !c.Evicted() || c.summary.leaseEnd != order.Never }

// MayHaveCoalesced reports whether the chunk may have a coalesced message.
func (c *Chunk) MayHaveCoalesced() bool { return !c.Evicted() || c.summary.coalesced }

// FirstRetry returns the timer of the earliest retry in one of the chunk's classes.
func (c *Chunk) FirstRetry(k *Class) order.Timer {
	return order.Timer{At: k.Due, Off: c.base + uint64(k.firstDue)}
}

// classDue returns the class of an evicted chunk whose earliest retry is t, or nil if the timer is stale.
func (c *Chunk) classDue(t order.Timer) *Class {
	for i := range c.summary.Classes {
		if k := &c.summary.Classes[i]; c.FirstRetry(k) == t {
			return k
		}
	}
	return nil
}

// Deleted counts the messages of an evicted chunk that are marked as removed from their topic.
func (c *Chunk) Deleted() (n uint64) {
	t := c.set.group.Topic
	if c.summary.offsets == nil {
		return t.MarksIn(c.base, c.End())
	}
	for i, word := range c.summary.offsets {
		n += uint64(bits.OnesCount64(word & t.MarkWord(c.base+uint64(i)<<topic.WordShift)))
	}
	return n
}

// Ahead counts the messages that no cursor has passed. ok is false unless a summary says that.
func (c *Chunk) Ahead() (n int, ok bool) {
	if !c.Evicted() {
		return 0, false
	}
	return c.aheadWhere(func(uint64, uint64) bool { return true })
}

// aheadWhere is Ahead for the deployments that match. matches also gets the offset of one of their messages.
func (c *Chunk) aheadWhere(matches func(dep, off uint64) bool) (n int, ok bool) {
	for _, k := range c.summary.Classes {
		first := c.base + uint64(k.first)
		switch from, to, _ := c.set.group.Cursors.Unread(k.Dep, first); {
		case from >= c.End():
		case from > first || to < c.End():
			return 0, false
		case matches(k.Dep, first):
			n += int(k.N)
		}
	}
	return n, true
}
