package engine

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// summary is what stays in memory of an evicted chunk. It is enough to count its entries and find
// its next deadline, expiry and retry without reading the row.
type summary struct {
	// at is the cluster time of the eviction. Leases that had expired by then were cleaned up.
	at int64
	// leaseEnd is the earliest deadline of a live lease, firstExpiry and lastExpiry bound the expiries.
	leaseEnd, firstExpiry, lastExpiry int64
	hash                              uint64 // of the row
	classes                           []entryClass
	noteBytes                         int32
	// deliveries is the highest delivery count since a redrive among the expired leases. Lowering
	// MaxDeliveries to it exhausts at least one of them.
	deliveries uint32
	coalesced  bool // at least one entry has coalesced messages
}

// entryKind is the state of an entry after expired leases have been cleaned up.
type entryKind uint8

const (
	kindLeased  entryKind = iota // a live lease
	kindWaiting                  // released, or its lease has expired
	kindParked
	kindSettled // acknowledged ahead of the cursor
)

// pending reports whether entries of this kind are in the Valkey pending list.
func (k entryKind) pending() bool { return k <= kindWaiting }

func (l *lease) kind() entryKind {
	switch {
	case l.running():
		return kindLeased
	case l.state == parked:
		return kindParked
	case l.state == settledAhead:
		return kindSettled
	}
	return kindWaiting
}

// entryClass counts the entries of an evicted chunk that have the same kind, deployment and consumer.
type entryClass struct {
	dep uint64
	// due and dueLow are the first retry of a waiting class, in delivery order. due is never if there is none.
	due      int64
	consumer uint32
	countMax uint32 // the highest delivery count, without XNACK FATAL's mark
	n        uint16
	low      uint16 // position of the first entry in the chunk
	dueLow   uint16
	kind     entryKind
}

// summarize returns the summary of a resident chunk whose leases are cleaned up to now. It also
// recomputes the chunk's consumer, age and ID filters.
func (c *chunk) summarize(now int64, hash uint64) *summary {
	s := &summary{at: now, leaseEnd: order.Never, firstExpiry: order.Never, hash: hash, noteBytes: int32(c.noteBytes())}
	c.who, c.oldest = 0, now
	for i := range c.slots {
		l := &c.slots[i]
		if l.state == slotFree {
			continue
		}
		c.cover(l.stream, len(s.classes) == 0)
		c.noteConsumer(l.consumer)
		s.firstExpiry, s.lastExpiry = min(s.firstExpiry, l.expiry), max(s.lastExpiry, l.expiry)
		s.coalesced = s.coalesced || l.coalesced
		k := s.classOf(l)
		k.n++
		if l.count != math.MaxUint32 {
			k.countMax = max(k.countMax, l.count)
		}
		if k.kind.pending() {
			c.oldest = min(c.oldest, l.granted)
		}
		if k.kind == kindLeased {
			s.leaseEnd = min(s.leaseEnd, l.deadline)
		}
		if k.kind == kindWaiting && l.due() < k.due {
			k.due, k.dueLow = l.due(), l.low
		}
		if k.kind == kindWaiting && l.state == leased {
			s.deliveries = max(s.deliveries, l.count-l.base)
		}
	}
	return s
}

// classOf returns the class of an entry, adding it if the entry is its first.
func (s *summary) classOf(l *lease) *entryClass {
	kind := l.kind()
	for i := len(s.classes) - 1; i >= 0; i-- {
		if k := &s.classes[i]; k.kind == kind && k.dep == l.dep && k.consumer == l.consumer {
			return k
		}
	}
	s.classes = append(s.classes, entryClass{dep: l.dep, due: order.Never, consumer: l.consumer, low: l.low, kind: kind})
	return &s.classes[len(s.classes)-1]
}

// current reports that no lease has ended and no entry has expired by now: the classes and the hash still hold.
func (s *summary) current(now int64) bool { return now < min(s.leaseEnd, s.firstExpiry) }

// expired reports whether all entries have expired by now. It is false if any is leased, because
// the end of a lease may park an entry with a longer retention.
func (s *summary) expired(now int64) bool { return s.lastExpiry <= now && s.leaseEnd == order.Never }

func (s *summary) has(wanted func(k entryClass) bool) bool {
	return slices.ContainsFunc(s.classes, wanted)
}

// mayPend reports whether a chunk may have pending entries at now.
func (c *chunk) mayPend(now int64) bool {
	return !c.evicted() || !c.summary.expired(now) && c.summary.has(func(k entryClass) bool { return k.kind.pending() })
}

// mayBeParked reports whether a chunk may have parked entries at now.
func (c *chunk) mayBeParked(now int64) bool {
	s := c.summary
	return s == nil || !s.expired(now) && (s.leaseEnd <= now || s.has(func(k entryClass) bool { return k.kind == kindParked }))
}

// firstRetry returns the timer for the earliest retry in one class of an evicted chunk.
func (c *chunk) firstRetry(k *entryClass) order.Timer {
	return order.Timer{At: k.due, Off: c.base + uint64(k.dueLow)}
}

// classDue returns the class whose firstRetry is t, or nil if the timer is stale.
func (c *chunk) classDue(t order.Timer) *entryClass {
	for i := range c.summary.classes {
		if k := &c.summary.classes[i]; c.firstRetry(k) == t {
			return k
		}
	}
	return nil
}

// aheadIn counts the entries of an evicted chunk that no cursor has passed. ok is false if the summary does not tell.
func (g *group) aheadIn(c *chunk) (n int, ok bool) {
	for _, k := range c.summary.classes {
		first := c.base + uint64(k.low)
		if from, _, _ := g.unread(k.dep, first); from >= g.endOf(c) {
			continue
		}
		if g.parts[k.dep] != nil || first < g.next {
			return 0, false
		}
		n += int(k.n)
	}
	return n, true
}

// discard removes all entries of an evicted chunk without reading them. It reports false, and does nothing, if a cursor stands within it.
// lost gives the reason under which unacknowledged entries of a kind are counted.
func (g *group) discard(c *chunk, lost func(entryKind) proto.LossReason) bool {
	ahead, ok := g.aheadIn(c)
	if !ok {
		return false
	}
	for _, k := range c.summary.classes {
		n := int(k.n)
		if k.kind != kindSettled {
			g.lose(lost(k.kind), uint64(n))
		}
		switch k.kind {
		case kindLeased:
			g.countInflight(-n)
		case kindParked:
			g.countParked(-n)
		case kindSettled:
			g.settled -= n
		case kindWaiting:
		}
		if k.consumer != 0 {
			g.byNum[k.consumer].pending -= n
		}
	}
	if g.keys != nil && c.summary.has(func(k entryClass) bool { return k.kind != kindSettled }) {
		for off := c.base; off < g.endOf(c); off++ {
			g.entryChanged(off)
		}
	}
	g.ahead -= ahead
	g.live -= c.live
	g.crowd.held -= c.live
	g.indexed -= len(c.summary.classes)
	g.noteBytes -= int(c.summary.noteBytes)
	g.unkeep(c.base, g.endOf(c))
	c.live, g.dirty = 0, true
	g.deleteChunk(c)
	return true
}
