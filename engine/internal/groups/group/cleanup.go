package group

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// A cleanup is the replicated continuation of a command that changes more of the unacknowledged set than one step should. The command
// moves the cursors or replaces the settings at once, and each log entry then visits some chunks. Until the end, the entries that are
// left can be settled and expire, but the group delivers nothing, and no cursor passes them.
type cleanup struct {
	// The chunks in [low, high) are left.
	low, high uint64
	// epoch is the group's at the start. Later entries stay.
	epoch uint64

	// seeks is set for a seek to offset to, and backwards if keptBySeek applies.
	seeks, backwards bool
	to               uint64
	restored         restoration
	// trimmed is set once the topic has been trimmed during the cleanup.
	trimmed bool
	// loweredAt is when a limit on deliveries was lowered, or 0.
	loweredAt int64
	// dropped selects the entries to drop below offset to, whose messages have been trimmed.
	dropped TrimmedRefs
}

// A restoration selects set-aside messages by the offset from which their deployment is restored, which may be order.Endless.
type restoration struct {
	from map[uint64]uint64
	// others selects all messages of the deployments that from lacks.
	others bool
}

func (r restoration) start(dep uint64) uint64 {
	if from, listed := r.from[dep]; listed || r.others {
		return from
	}
	return order.Endless
}

func (r restoration) union(o restoration) restoration {
	both := restoration{map[uint64]uint64{}, r.others || o.others}
	for _, dep := range slices.AppendSeq(order.SortedKeys(r.from), maps.Keys(o.from)) {
		both.from[dep] = min(r.start(dep), o.start(dep))
	}
	return both
}

// chunkCost is what visiting a chunk costs a step, in entries.
const chunkCost = 16

// stepSize is the number of entries that one step changes.
func (gs *Set) stepSize() int { return max(gs.Store.ScanLimit()/4, 1) }

// needsSteps reports whether a change of up to n of a group's entries needs a cleanup. Group.Fold must have run.
func (gs *Set) needsSteps(g *Group, n int) bool {
	return gs.Store.Level >= feature.Level8 && n > 0 && min(g.tracked, n<<g.shift)+chunkCost*min(n, len(g.Chunks)) > gs.stepSize()
}

// MayCleanUp reports whether a command could begin a cleanup of the group, judged by this node's folding.
func (gs *Set) MayCleanUp(g *Group) bool { return gs.needsSteps(g, g.Unacked()) }

// RestoresInSteps reports whether admitting all deployments could begin a cleanup, judged by this node's folding.
func (gs *Set) RestoresInSteps(g *Group) bool {
	return g.SetsAside(0) && gs.needsSteps(g, g.ackedAhead)
}

// beginCleanup returns the cleanup of the current command. That of an earlier command must be finished.
func (gs *Set) beginCleanup(g *Group) *cleanup {
	if g.cleanup == nil {
		g.cleanup, g.dirty = &cleanup{high: g.Topic.Next(), epoch: g.epoch}, true
		gs.listCleaning(g)
		gs.Weigh(g)
	}
	return g.cleanup
}

func (gs *Set) listCleaning(g *Group) { setListed(&gs.cleaning, g, g.cleanup != nil) }

func (gs *Set) dropCleanup(g *Group) {
	g.cleanup = nil
	gs.listCleaning(g)
}

// CleaningUp reports whether a seek, a restore, a trim or a lower limit on deliveries has yet to reach some of the group's entries.
func (g *Group) CleaningUp() bool { return g.cleanup != nil }

// reopens reports whether the cleanup, which may be nil, makes messages undelivered.
func (c *cleanup) reopens() bool { return c != nil && (c.seeks || c.restored.from != nil) }

// awaitsSeek reports whether a seek has yet to replay or skip the pending entry at off.
func (g *Group) awaitsSeek(off uint64) bool {
	c := g.cleanup
	return c != nil && c.seeks && c.low <= off && off < c.high && (off >= c.to || !c.backwards)
}

// awaitsRemoval reports whether the cleanup will remove the entry of a live message. l must be the result of Group.View.
func (g *Group) awaitsRemoval(off uint64, l *Lease) bool {
	c := g.cleanup
	if c == nil || l.epoch > c.epoch || l.state == DeadLetter {
		return false
	}
	return g.awaitsSeek(off) || l.state == AckedAhead && c.low <= off && off < c.high && off >= c.restored.start(l.dep)
}

// awaitsLimit reports whether only the cleanup applies the limit on deliveries to a lease: it ended before the limit was lowered, or
// a seek has superseded it.
func (g *Group) awaitsLimit(off uint64, l *Lease) bool {
	return g.cleanup != nil && g.cleanup.loweredAt != 0 && l.deadline <= g.cleanup.loweredAt || g.awaitsSeek(off)
}

// ContinueCleanups does one log entry's step. The groups take turns.
func (gs *Set) ContinueCleanups() {
	if n := uint64(len(gs.cleaning)); n > 0 {
		gs.cleanUp(gs.cleaning[gs.Store.Index%n], gs.stepSize())
	}
}

// FinishCleanup does all remaining steps, for a command that depends on them and cannot wait. It invalidates every *Lease.
func (gs *Set) FinishCleanup(g *Group) {
	if g.cleanup != nil {
		gs.cleanUp(g, math.MaxInt)
	}
}

// cleanUp charges its budget for evicted chunks that it skips too, so that every replica stops at the same one.
func (gs *Set) cleanUp(g *Group, budget int) {
	c := g.cleanup
	gs.Fold(g)
	if c.reopens() {
		gs.Audit(g).WriteOff(0, proto.NotLost) // a reopened message would hide the later ones that have expired
	}
	g.RaiseVersion()
	g.dirty = true
	for budget > 0 {
		chunk := c.takeChunk(g)
		if chunk == nil {
			gs.endCleanup(g)
			return
		}
		budget -= chunk.live + chunkCost
		if !chunk.Evicted() || c.concerns(g, chunk.Summary) {
			g.EachIn(chunk, 0, order.Endless, func(off uint64, l *Lease) { gs.cleanEntry(g, off, l) })
		}
	}
}

// takeChunk returns the next chunk to visit, or nil. Messages become undelivered from the newest to the oldest: parking is scheduled
// only at the end, so those that are about to expire keep their entries, by which they are parked.
func (c *cleanup) takeChunk(g *Group) *Chunk {
	first, _ := slices.BinarySearch(g.order, c.low>>g.shift)
	end, _ := slices.BinarySearch(g.order, (c.high+1<<g.shift-1)>>g.shift)
	if first >= end {
		return nil
	}
	if chunk := g.Chunks[g.order[first]]; c.loweredAt != 0 && !c.seeks || g.EndOf(chunk) <= c.to {
		c.low = g.EndOf(chunk)
		return chunk
	}
	chunk := g.Chunks[g.order[end-1]]
	c.high = chunk.Base
	return chunk
}

// concerns reports whether cleanEntry may change an entry of an evicted chunk.
func (c *cleanup) concerns(g *Group, s *summary) bool {
	removes := func(k entryClass) bool {
		return c.seeks && k.kind != KindDeadLetter || k.kind == KindAcked && c.restored.start(k.dep) != order.Endless ||
			c.dropped.has(k.kind, k.consumer)
	}
	return s.has(removes) || c.loweredAt != 0 && max(s.deliveries, s.released) >= g.policies.fewest
}

func (gs *Set) cleanEntry(g *Group, off uint64, l *Lease) {
	c, a := g.cleanup, gs.Audit(g)
	switch {
	case off < c.to && c.dropped.has(l.Kind(), l.consumer):
		g.RemoveAsLost(off, l, proto.LostRemoved)
	case l.epoch > c.epoch || l.state == DeadLetter:
	case l.state == AckedAhead:
		if c.seeks || off >= c.restored.start(l.dep) {
			gs.reopenEntry(g, off, l)
		}
	case c.seeks:
		switch removed := g.Topic.Removed(off); {
		case !removed && off >= c.to && !a.outlivesMessage(off, l):
			gs.reopenEntry(g, off, l)
		case removed || !c.backwards:
			g.RemoveAsLost(off, l, proto.LostSkipped)
		case off >= c.to || c.loweredAt != 0:
			g.applyLimit(off, l, a.Now)
		}
	case c.loweredAt != 0:
		g.applyLimit(off, l, a.Now)
	}
}

// applyLimit ends a retry that has no delivery left.
func (g *Group) applyLimit(off uint64, l *Lease, now int64) {
	switch {
	case !g.Exhausted(l):
	case l.awaitsRetry():
		g.Exhaust(off, l, now, proto.ParkReleased)
	case l.state == Leased && !l.Running():
		g.giveUp(off, l, now, proto.ParkLeaseExpired)
	}
}

// reopenEntry removes an entry, and its credit in the ledger if that makes its message undelivered.
func (gs *Set) reopenEntry(g *Group, off uint64, l *Lease) {
	undelivered := !g.Passed(off, l.dep) && !g.Topic.Removed(off) && !gs.Audit(g).outlivesMessage(off, l)
	g.remove(off, l)
	if !undelivered {
		return
	}
	// A missing credit was used up by Ledger.Close for an undelivered message, whose loss is therefore still uncounted.
	switch credited := g.Ledger.Unmark(off); {
	case credited:
	case g.cleanup.trimmed:
		g.Lose(proto.LostRemoved, 1)
	default:
		g.Lose(proto.LostExpired, 1)
	}
}

func (gs *Set) endCleanup(g *Group) {
	reopened := g.cleanup.reopens()
	gs.dropCleanup(g)
	if reopened {
		g.recountCursors()
		gs.Audit(g).abandon(0, proto.NotLost) // makes the ledger exact if few messages are live
		gs.rereadExpiries(g)
		if len(g.roster.foreign) > 0 {
			gs.scheduleSweep(g, g.next)
		}
	}
	gs.Topics.ScheduleDrop(g.Topic)
	gs.RecheckWaiters(g)
}

// removeAside removes the entries by which the group has set some messages aside.
func (gs *Set) removeAside(g *Group, r restoration) {
	g.assertFolded()
	if gs.needsSteps(g, g.ackedAhead) {
		c := gs.beginCleanup(g)
		c.restored = c.restored.union(r)
		return
	}
	g.RemoveAll(Removal{To: order.Endless, Lost: proto.NotLost,
		Wanted: func(kind EntryKind, _ uint32) bool { return kind == KindAcked },
		except: func(off uint64, l *Lease) bool { return off < r.start(l.dep) }})
}

func (c *cleanup) append(b []byte) []byte {
	b = append(b, proto.Flags(c.seeks, c.backwards, c.restored.from != nil, c.restored.others, c.trimmed,
		c.dropped.Pending, c.dropped.DeadLetters))
	for _, v := range []uint64{c.low, c.high, c.epoch, c.to, uint64(c.loweredAt), uint64(len(c.restored.from))} {
		b = binary.AppendUvarint(b, v)
	}
	for _, dep := range order.SortedKeys(c.restored.from) {
		b = binary.AppendUvarint(binary.LittleEndian.AppendUint64(b, dep), c.restored.from[dep])
	}
	return b
}

func parseCleanup(r *proto.Reader) *cleanup {
	f := r.Flags(7)
	c := &cleanup{seeks: f&1 != 0, backwards: f&2 != 0, trimmed: f&16 != 0, dropped: TrimmedRefs{f&32 != 0, f&64 != 0},
		low: r.Uvarint(), high: r.Uvarint(), epoch: r.Uvarint(), to: r.Uvarint(), loweredAt: int64(r.UpTo(1 << 61))}
	restored := restoration{map[uint64]uint64{}, f&8 != 0}
	for range r.Count(9) {
		dep := r.Uint64()
		restored.from[dep] = r.Uvarint()
	}
	if f&4 != 0 {
		c.restored = restored
	}
	return c
}
