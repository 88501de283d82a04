package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
)

// A script runs on private copies of the groups that it uses, in a set of its own.

// InitCopy prepares an empty set to hold copies of the groups in source.
func (gs *Set) InitCopy(source *Set) {
	gs.Pager.CountAs(&source.Pager)
	gs.Limit, gs.UnackedMax, gs.ValkeyMax, gs.ConsumersMax = source.Limit, source.UnackedMax, source.ValkeyMax, source.ConsumersMax
}

// Clone copies a group into the copy t of its topic.
func (gs *Set) Clone(t *topic.Topic, source *Group) (*Group, error) {
	gs.Store.RowBuf = source.appendRowWith(gs.Store.RowBuf[:0], source.Losses.Counts, nil)
	g, err := gs.Parse(t, source.Inc, gs.Store.RowBuf)
	if err != nil {
		return nil, err
	}
	gs.add(g)
	Of(t).Keyed = nil // no stream command reads the index by message key, so XADD on the copy must not build it
	g.Consumers.CloneFrom(&source.Consumers)
	g.Unacked.CloneFrom(&source.Unacked)
	g.blockHint = source.blockHint
	return g, nil
}

// HasClone reports whether this set has a copy of source.
func (gs *Set) HasClone(source *Group) bool { return source.Unacked.ClonedInto(&gs.Pager) }

// ReleaseClone ends the sharing between source and its copy in this set, which must not be used afterwards.
func (gs *Set) ReleaseClone(source *Group) {
	if gs.HasClone(source) {
		source.Unacked.ReleaseClone()
	}
}

// TrackChanges prepares a copy for a command: it folds it, and resets Dirty, which then shows whether the command has
// changed it.
func (g *Group) TrackChanges() {
	g.Fold()
	g.markClean()
}

// copyEarlyFor is how long, in ms, UsedAfterRemoval stays true.
const copyEarlyFor = 60_000

// NoteUseAfterRemoval records that a script uses the group after it has removed stream entries.
func (g *Group) NoteUseAfterRemoval(now int64) { g.copyEarly = now + copyEarlyFor }

// UsedAfterRemoval reports whether a recent script did so. Scripts then copy the group before they remove any entry.
func (g *Group) UsedAfterRemoval(now int64) bool { return g.copyEarly > now }

// Observe records, in a copy, that the running command has read a pending message. The script's result is then valid
// only until the message expires or becomes a dead letter.
func (g *Group) Observe(off uint64, m *life.Message) {
	fork := g.set.Store.Fork
	if fork == nil {
		return
	}
	fork.Observed++
	fork.DependOn(m.Expiry())
	if m.HasLease() && g.DeadLetters.Exhausted(m) && !g.Cleanup.awaitsLimit(off, m) {
		fork.DependOn(m.Deadline())
	}
}
