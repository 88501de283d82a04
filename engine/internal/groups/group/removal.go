package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/proto"
)

// A removal takes many messages out of an unacknowledged set: those with offsets in [from, to) that its fields select.
type removal struct {
	from, to uint64
	// wanted selects by kind and consumer, and nil selects all. If it tells running leases apart, the group must be folded.
	wanted func(kind life.Kind, consumer uint32) bool
	// except, if set, spares single messages. sparesNone, if set, recognizes evicted chunks of which it would spare none.
	except     unacked.Filter
	sparesNone func(*unacked.Chunk) bool
	// owner, if not 0, is the only consumer that wanted selects, so that other chunks can be skipped.
	owner uint32
	// stored spares the messages that have been removed from the topic.
	stored bool
	// lost is the reason under which the messages count as lost. Unless it is NotLost, the group must be folded.
	lost proto.LossReason
}

func (r removal) wants(kind life.Kind, consumer uint32) bool {
	return r.wanted == nil || r.wanted(kind, consumer)
}

// run removes the messages and returns their number. It reads an evicted chunk only if a part of it is selected.
func (r removal) run(g *Group) (n int) {
	if r.stored {
		r.from = max(r.from, g.Topic.First())
	}
	for c := range g.Unacked.ChunksIn(r.from, r.to) {
		if r.owner != 0 && !c.MayHold(r.owner) {
			continue
		}
		if c.Evicted() {
			if removed, done := r.runUnread(g, c); done {
				n += removed
				continue
			}
		}
		c.EachIn(r.from, r.to, func(off uint64, m *life.Message) {
			if r.wants(m.Kind(), m.Consumer()) && !(r.stored && g.Topic.Removed(off)) && (r.except == nil || !r.except(off, m)) {
				g.Leases.Remove(off, m, r.lost)
				n++
			}
		})
	}
	return n
}

// runUnread is run for an evicted chunk of which nothing or everything is selected.
func (r removal) runUnread(g *Group, c *unacked.Chunk) (n int, done bool) {
	if !c.Has(func(k unacked.Class) bool { return r.wants(k.Kind, k.Consumer) }) {
		return 0, true
	}
	n, deleted := c.Len(), 0
	if r.stored {
		deleted = int(c.Deleted())
	}
	if deleted == n {
		return 0, true
	}
	unspared := r.except == nil || r.sparesNone != nil && r.sparesNone(c)
	whole := unspared && r.from <= c.Base() && c.End() <= r.to && deleted == 0 &&
		!c.Has(func(k unacked.Class) bool { return !r.wants(k.Kind, k.Consumer) })
	// The summary names the lost offsets only if all are.
	records := g.Losses.recordsOffsets(r.lost)
	named := c.Full() && !c.Has(func(k unacked.Class) bool { return k.Kind == life.KindFinished })
	if !whole || records && !named || !g.Unacked.Discard(c, func(life.Kind) proto.LossReason { return r.lost }) {
		return 0, false
	}
	if records {
		g.Losses.offsets.Record(c.Base(), c.End(), r.lost)
	}
	return n, true
}

// step is run for one step. It returns the offset at which to continue, or r.to. It counts the chunks that a replica
// would have to read if they were evicted, so that all stop at the same one.
func (r removal) step(g *Group) (n int, next uint64) {
	g.Unacked.AssertFolded()
	if !g.Rules().WorksInSteps {
		return r.run(g), r.to
	}
	budget := g.set.stepSize()
	for c := range g.Unacked.ChunksIn(r.from, r.to) {
		if budget <= 0 {
			return n, c.Base()
		}
		one, live := r, c.Len()
		one.from, one.to = max(r.from, c.Base()), min(r.to, c.End())
		removed := one.run(g)
		if removed > 0 && (removed < live || g.Losses.recordsOffsets(r.lost)) {
			budget -= live + unacked.ChunkCost
		}
		n += removed
	}
	return n, r.to
}

// DropRefs removes the messages below an offset, which are about to be trimmed, and returns their number. It spares
// those that were deleted earlier, as far as one step can tell them apart.
func (s *Stream) DropRefs(to uint64) int {
	n, next := removal{from: s.g.Topic.First(), to: to, stored: true, lost: proto.LostRemoved}.step(s.g)
	return n + removal{from: next, to: to, lost: proto.LostRemoved}.run(s.g)
}

// DropTrimmedRetries removes the retries whose messages have been trimmed, due or not.
func (s *Stream) DropTrimmedRetries() {
	s.g.Unacked.AssertFolded()
	waiting := func(kind life.Kind, _ uint32) bool { return kind == life.KindWaiting }
	removal{to: s.g.Topic.First(), wanted: waiting, lost: proto.LostRemoved}.run(s.g)
}

// TrimmedRefs selects messages that have been trimmed. Pending excludes the live leases of the queue protocol.
type TrimmedRefs struct{ Pending, DeadLetters bool }

func (r TrimmedRefs) has(kind life.Kind, consumer uint32) bool {
	return r.Pending && (kind == life.KindWaiting || kind == life.KindLeased && consumer != 0) ||
		r.DeadLetters && kind == life.KindDeadLetter
}

// DropTrimmed removes the selected messages, and returns how many it has removed at once. The rest is left to a cleanup
// or, during another cleanup, to the next trim.
func (s *Stream) DropTrimmed(refs TrimmedRefs) int {
	g, first := s.g, s.g.Topic.First()
	n, next := removal{to: first, wanted: refs.has, lost: proto.LostRemoved}.step(g)
	if next < first && !g.Cleanup.Active() {
		w := g.Cleanup.begin()
		w.low, w.high, w.to, w.dropped = next, first, first, refs
	}
	return n
}
