package group

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
)

// InitCopy prepares an empty set to hold a speculation's private copies of the consumer groups in source.
func (gs *Set) InitCopy(source *Set) {
	gs.Pager.gs, gs.Past.stamp = gs, &gs.Store.Stamp
	gs.Limit, gs.UnackedMax, gs.ValkeyMax, gs.ConsumersMax = source.Limit, source.UnackedMax, source.ValkeyMax, source.ConsumersMax
}

// Clone copies a group. The chunks' entries are shared with the source, copy-on-write.
func (gs *Set) Clone(t *topic.Topic, source *Group) (*Group, error) {
	gs.Store.RowBuf = source.appendRowWith(gs.Store.RowBuf[:0], source.Lost, nil)
	g, err := Parse(t, source.Inc, gs.Store.RowBuf)
	if err != nil {
		return nil, err
	}
	gs.add(t, g)
	Of(t).Keyed = nil // no stream command reads the index by message key, so XADD on the copy must not build it
	g.tracked, g.ahead, g.inflight, g.deadLetters, g.ackedAhead = source.tracked, source.ahead, source.inflight, source.deadLetters, source.ackedAhead
	g.indexed, g.noteBytes, g.Retained, g.blockHint = source.indexed, source.noteBytes, maps.Clone(source.Retained), source.blockHint
	g.hasRedriven, g.parkedBytes = source.hasRedriven, source.parkedBytes
	g.notices.count, g.notices.chunks = source.notices.count, slices.Clone(source.notices.chunks)
	g.leaseEnds, g.retries = slices.Clone(source.leaseEnds), slices.Clone(source.retries)
	g.ready, g.Expiring = slices.Clone(source.ready), slices.Clone(source.Expiring)
	consumers := make([]Consumer, 0, len(source.byNum))
	for _, c := range source.byNum {
		consumers = append(consumers, *c)
		g.addConsumer(&consumers[len(consumers)-1])
	}
	chunks := make([]Chunk, len(source.order))
	g.order, g.Chunks = slices.Clone(source.order), make(map[uint64]*Chunk, len(chunks))
	for i, key := range g.order {
		c := &chunks[i]
		*c = *source.Chunks[key]
		c.group, c.older, c.newer, c.cost, g.Chunks[key] = g, nil, nil, 0, c
		c.borrowed = !c.Evicted()
		if c.borrowed {
			// Mark the copied chunk dirty, so that evicting it keeps its row in memory. The original's stored row may change before it is
			// read back.
			c.dirty = true
			gs.Pager.link(c)
		}
	}
	source.clone = g
	return g, nil
}

// HasClone reports whether this set has a copy of source.
func (gs *Set) HasClone(source *Group) bool {
	return source.clone != nil && source.clone.fork == gs.Store.Fork
}

// ReleaseClone ends the sharing of entries between source and its copy in this set, which must not
// be used afterwards.
func (gs *Set) ReleaseClone(source *Group) {
	if gs.HasClone(source) {
		source.clone = nil
	}
}

// TrackChanges prepares a copy for a command: it processes the expired leases and clears the dirty
// mark, which then shows whether the command has changed the group.
func (gs *Set) TrackChanges(clone *Group) {
	gs.Fold(clone)
	clone.dirty = false
}

// copyEarlyFor is a period in milliseconds. It starts when a script uses a group after removing
// stream entries; during it, scripts make their private copy of that group before they remove any.
const copyEarlyFor = 60_000

// NoteUseAfterRemoval records that a script uses the group after it has removed stream entries.
func (g *Group) NoteUseAfterRemoval(now int64) { g.copyEarly = now + copyEarlyFor }

// UsedAfterRemoval reports whether a recent script did so.
func (g *Group) UsedAfterRemoval(now int64) bool { return g.copyEarly > now }

// own gives a speculation's copy of a chunk its own messages, which it shared with the original group until now (copy-on-write). Call it
// before accessing them.
func (c *Chunk) own() *Chunk {
	if c.borrowed {
		c.slots, c.notes, c.sizes, c.borrowed = slices.Clone(c.slots), maps.Clone(c.notes), maps.Clone(c.sizes), false
	}
	return c
}

// beforeFold must be called before the group processes a lease expiry at offset off. If a speculation shares that chunk, it gets its own
// copy first. Every other change to the group invalidates the speculation, so it needs no copy.
func (g *Group) beforeFold(off uint64) {
	if g.clone == nil {
		return
	}
	if c := g.clone.chunk(off); c != nil {
		c.own()
	}
}

// Observe records, in a script's private copy of a group, that the running command has read pending message l. The script's result is then
// valid only until the message expires or becomes a dead letter.
func (g *Group) Observe(off uint64, l *Lease) {
	if g.fork == nil {
		return
	}
	g.fork.Observed++
	g.fork.DependOn(l.expiry)
	if l.state == Leased && g.Exhausted(l) && !g.awaitsLimit(off, l) {
		g.fork.DependOn(l.deadline)
	}
}
