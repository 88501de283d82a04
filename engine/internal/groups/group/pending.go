package group

import (
	"iter"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// A PendingList is what XPENDING would list at a time: the messages that have a lease or are released, have not
// expired, and are not spent. Like a Query, it needs only the read lock.
type PendingList struct {
	g   *Group
	now int64
}

// Pending returns the group's pending list at a time.
func (s *Stream) Pending(now int64) PendingList { return PendingList{s.g, now} }

func (p PendingList) has(off uint64, m *life.Message) bool {
	pending := m.Pending() && m.Expiry() > p.now && !p.g.DeadLetters.spent(off, m, p.now)
	if pending {
		p.g.Observe(off, m)
	}
	return pending
}

// Find returns the message with a stream ID, or nil. It invalidates every other *life.Message.
func (p PendingList) Find(id proto.StreamID) (uint64, *life.Message) {
	return p.g.Unacked.FindID(id, p.has)
}

// FindAcknowledgeable is Find that also finds an unsettled dead letter. The group must be folded.
func (p PendingList) FindAcknowledgeable(id proto.StreamID) (uint64, *life.Message) {
	p.g.Unacked.AssertFolded()
	return p.g.Unacked.FindID(id, func(off uint64, m *life.Message) bool {
		if m.State() != life.Unsettled {
			return p.has(off, m)
		}
		p.g.Observe(off, m)
		return true
	})
}

// LastID returns the ID of the message with the highest offset, or 0-0.
func (p PendingList) LastID() proto.StreamID { return p.g.Unacked.LastID(p.now, p.has) }

// LongestIdle is unacked.Set.LongestIdle for the list, and for the time of the command.
func (p PendingList) LongestIdle(count int, idle int64) []uint64 {
	return p.g.Unacked.LongestIdle(count, idle, p.now, p.g.set.Store.CommandTime().Cluster, p.has)
}

// AppendIdle is unacked.Chunk.AppendIdle for the list, and for the time of the command.
func (p PendingList) AppendIdle(offs []uint64, c *unacked.Chunk, limit uint64, idle int64) []uint64 {
	return c.AppendIdle(offs, limit, idle, p.now, p.g.set.Store.CommandTime().Cluster, p.has)
}

// ByConsumer counts the messages by the number of their owner, which may be 0 or consumer.Nobody.
func (p PendingList) ByConsumer() map[uint32]uint64 {
	g := p.g
	// The consumers' own counts suffice if time changes nothing and they own all messages.
	counts, owned := g.Consumers.PendingByNumber()
	if !g.Unacked.MayExpire() && g.Policies.fewest == 0 && owned == g.Unacked.Pending() {
		return counts
	}
	clear(counts)
	g.Unacked.EachAt(p.now, func(c *unacked.Chunk) bool {
		for _, k := range c.Classes() {
			switch {
			case k.Kind == life.KindWaiting && k.Consumer == 0:
				counts[consumer.Nobody] += uint64(k.N)
			case k.Kind.Pending():
				counts[k.Consumer] += uint64(k.N)
			}
		}
		return true
	}, func(off uint64, m *life.Message) {
		switch {
		case !p.has(off, m):
		case m.Unowned(p.now):
			counts[consumer.Nobody]++
		default:
			counts[m.Consumer()]++
		}
	})
	return counts
}

// Consumers describes the group's consumers.
func (p PendingList) Consumers() []proto.ConsumerInfo {
	stamp := p.g.set.Store.Stamp
	return p.g.Consumers.Describe(p.ByConsumer(), stamp.Wall+p.now-stamp.Cluster)
}

// A PendingScan selects messages of a pending list, for a caller that may handle one chunk at a time.
type PendingScan struct {
	list  PendingList
	from  proto.StreamID
	start uint64
	owner *consumer.Consumer
	idle  int64
}

// Scan selects the messages with IDs not below from, and with an owner only that one's. It may omit those that have an
// owner and have been idle for less than idle ms.
func (p PendingList) Scan(from proto.StreamID, owner *consumer.Consumer, idle int64) PendingScan {
	return PendingScan{p, from, p.g.Unacked.StartOf(from), owner, idle}
}

// Each visits the selected messages in order, until visit returns false. visit may remove only the one it is given.
func (s PendingScan) Each(visit unacked.Filter) {
	for c := range s.Chunks() {
		if !s.Visit(c, visit) {
			return
		}
	}
}

// Chunks yields the chunks that may have a selected message.
func (s PendingScan) Chunks() iter.Seq[*unacked.Chunk] {
	return func(yield func(*unacked.Chunk) bool) {
		now := s.list.now
		for c := range s.list.g.Unacked.ChunksIn(s.start, order.Endless) {
			selected := c.MayPend(now) && (s.owner == nil || c.MayHold(s.owner.Number())) && !c.DeliveredWithin(s.idle, now)
			if selected && !yield(c) {
				return
			}
		}
	}
}

// Visit is Each for one chunk, and reports whether it has reached its end.
func (s PendingScan) Visit(c *unacked.Chunk, visit unacked.Filter) bool {
	return c.Scan(s.start, func(off uint64, m *life.Message) bool {
		other := proto.Less(m.StreamID(), s.from) || s.owner != nil && m.Consumer() != s.owner.Number()
		return other || !s.list.has(off, m) || visit(off, m)
	})
}
