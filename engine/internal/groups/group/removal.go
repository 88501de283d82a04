package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

// Removal selects the unacknowledged messages for RemoveAll to remove.
type Removal struct {
	from, To uint64
	// Wanted filters entries by state and consumer; nil selects all. If it distinguishes live leases from other entries, Group.Fold must
	// have run.
	Wanted func(kind EntryKind, consumer uint32) bool
	// except, if set, spares single entries.
	except func(off uint64, l *Lease) bool
	// sparesNone, if set, recognizes evicted chunks of which except would spare nothing.
	sparesNone func(*Chunk) bool
	// Owner, if not 0, is the one consumer whose messages are removed. It lets RemoveAll skip chunks that have none of them.
	Owner uint32
	// Stored, if set, skips entries whose message has been removed from the topic.
	Stored bool
	// Lost is the reason under which the removed messages are counted as lost. Unless it is NotLost, the group's expired leases must have
	// been processed (Group.Fold).
	Lost proto.LossReason
}

// RemoveAll removes the selected unacknowledged messages and returns their number. Evicted chunks are read only if a part of them is
// selected.
func (g *Group) RemoveAll(r Removal) int {
	wanted := func(kind EntryKind, consumer uint32) bool { return r.Wanted == nil || r.Wanted(kind, consumer) }
	if r.Stored {
		r.from = max(r.from, g.Topic.First())
	}
	n := 0
	for c := range g.ChunksIn(r.from, r.To) {
		if r.Owner != 0 && !c.mayHold(r.Owner) {
			continue
		}
		if s := c.Summary; s != nil {
			if !s.has(func(k entryClass) bool { return wanted(k.kind, k.consumer) }) {
				continue
			}
			live, end, deleted := c.live, g.EndOf(c), 0
			if r.Stored {
				deleted = int(g.markedEntries(c))
			}
			if deleted == live {
				continue
			}
			unspared := r.except == nil || r.sparesNone != nil && r.sparesNone(c)
			whole := unspared && r.from <= c.Base && end <= r.To && deleted == 0 &&
				!s.has(func(k entryClass) bool { return !wanted(k.kind, k.consumer) })
			// The summary names the lost offsets only if all are.
			records := g.recordsOffsets(r.Lost)
			named := live == 1<<g.shift && !s.has(func(k entryClass) bool { return k.kind == KindAcked })
			discarded := whole && (!records || named) && g.discard(c, func(EntryKind) proto.LossReason { return r.Lost })
			if discarded {
				if records {
					g.losses.Record(c.Base, end, r.Lost)
				}
				n += live
				continue
			}
		}
		g.EachIn(c, r.from, r.To, func(off uint64, l *Lease) {
			if wanted(l.Kind(), l.consumer) && !(r.Stored && g.Topic.Removed(off)) && (r.except == nil || !r.except(off, l)) {
				g.RemoveAsLost(off, l, r.Lost)
				n++
			}
		})
	}
	return n
}

// removeStep is RemoveAll for one step, from feature level 8. It returns the offset at which to continue, or r.To. It counts the chunks
// that a replica would have to read if they were evicted, so that all stop at the same one.
func (gs *Set) removeStep(g *Group, r Removal) (n int, next uint64) {
	g.assertFolded()
	if gs.Store.Level < feature.Level8 {
		return g.RemoveAll(r), r.To
	}
	budget := gs.stepSize()
	for c := range g.ChunksIn(r.from, r.To) {
		if budget <= 0 {
			return n, c.Base
		}
		one, live := r, c.live
		one.from, one.To = max(r.from, c.Base), min(r.To, g.EndOf(c))
		removed := g.RemoveAll(one)
		if removed > 0 && (removed < live || g.recordsOffsets(r.Lost)) {
			budget -= live + chunkCost
		}
		n += removed
	}
	return n, r.To
}

// DropRefs removes the entries of the messages below an offset, which are about to be trimmed, and returns their number. It spares the
// entries of messages that were deleted earlier, as far as one step can tell them apart.
func (gs *Set) DropRefs(g *Group, to uint64) int {
	g.assertFolded()
	n, next := gs.removeStep(g, Removal{from: g.Topic.First(), To: to, Stored: true, Lost: proto.LostRemoved})
	return n + g.RemoveAll(Removal{from: next, To: to, Lost: proto.LostRemoved})
}

// DropTrimmedRetries removes the retries whose messages have been trimmed, due or not.
func (g *Group) DropTrimmedRetries() {
	g.assertFolded()
	waiting := func(kind EntryKind, _ uint32) bool { return kind == KindWaiting }
	g.RemoveAll(Removal{To: g.Topic.First(), Lost: proto.LostRemoved, Wanted: waiting})
}

// TrimmedRefs selects entries whose messages have been trimmed. Pending excludes the live leases of HTTP consumers.
type TrimmedRefs struct{ Pending, DeadLetters bool }

func (r TrimmedRefs) has(kind EntryKind, consumer uint32) bool {
	return r.Pending && (kind == KindWaiting || kind == KindLeased && consumer != 0) || r.DeadLetters && kind == KindDeadLetter
}

// DropTrimmed removes the selected entries, and returns how many it has removed at once. The rest is left to a cleanup or, during
// another cleanup, to the next trim.
func (gs *Set) DropTrimmed(g *Group, refs TrimmedRefs) int {
	g.assertFolded()
	first := g.Topic.First()
	n, next := gs.removeStep(g, Removal{To: first, Lost: proto.LostRemoved, Wanted: refs.has})
	if next < first && !g.CleaningUp() {
		c := gs.beginCleanup(g)
		c.low, c.high, c.to, c.dropped = next, first, first, refs
	}
	return n
}
