package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// AtCursor returns the first live message at or after the group's cursor. If there is none, it
// moves the cursor to the end of the log.
func (g *Group) AtCursor(ts *topic.Set, now int64) (*block.Block, uint32, error) {
	b, i, err := ts.FirstLive(g.Topic, g.blockHint, g.next, now, true)
	if err != nil {
		return nil, 0, err
	}
	g.blockHint = b
	if b == nil && g.next != g.Topic.Next() {
		g.Advance(g.Topic.Next())
	}
	return b, i, nil
}

// Advance moves the cursor to next. The messages passed must be delivered, expired or already
// acknowledged.
func (g *Group) Advance(next uint64) {
	// Only its deployment's cursor passes a message that was skipped while that was excluded.
	passes := func(dep, off uint64) bool { return g.Parts[dep] == nil || !g.Parts[dep].Keeps(off) }
	pass := func(off uint64, l *Lease) {
		if !g.Passed(off, l.dep) && passes(l.dep, off) {
			g.passLease(off, l)
		}
	}
	if g.ahead > 0 {
		for c := range g.ChunksIn(g.next, next) {
			if passed := g.passEvicted(c, g.next, next, passes); !passed {
				g.EachIn(c, g.next, next, pass)
			}
		}
	}
	g.next = next
	g.dirty = true
}

// passLease updates an entry that a cursor is about to pass.
func (g *Group) passLease(off uint64, l *Lease) {
	if l.state == AckedAhead {
		g.remove(off, l)
		return
	}
	g.ahead--
	if l.flags&flagEarly != 0 {
		l.flags &^= flagEarly
		g.touch(off)
	}
}

// AdvanceIn moves the group's cursor past the first n messages of b. It also raises the group's
// last-delivered stream ID (LastID), unless that is already higher.
func (g *Group) AdvanceIn(b *block.Block, n uint32) {
	g.Advance(b.Base + uint64(n))
	if id := b.StreamOf(n - 1); proto.Less(g.lastID, id) {
		g.lastID, g.entriesRead = id, -1
	}
}

// AdvanceSkipped advances the cursors of formerly excluded deployments, whose messages the group's
// cursor skipped. The earliest skipped message that is still undelivered is at index at of block
// first; a nil first means that none is left.
func (g *Group) AdvanceSkipped(first *block.Block, at uint32) {
	for dep, p := range g.Parts {
		if !p.Behind() {
			continue
		}
		end := p.End()
		if first != nil {
			end = min(end, first.Base+uint64(at))
		}
		g.Pass(dep, p, end)
	}
}

// PassMessages moves the cursor past the first n messages of b, for a receive. The last of them
// becomes the last-delivered ID.
func (g *Group) PassMessages(b *block.Block, n uint32) {
	g.Advance(b.Base + uint64(n))
	g.lastID = b.StreamOf(n - 1)
}

// PassUnread is PassMessages for messages that XREADGROUP skips. The number of entries read becomes
// unknown.
func (g *Group) PassUnread(b *block.Block, n uint32) {
	g.PassMessages(b, n)
	g.entriesRead = -1
}

// PassRead moves the cursor past message i of b, and counts it as read by XREADGROUP. first is the
// stream's first ID.
func (gs *Set) PassRead(g *Group, b *block.Block, i uint32, first proto.StreamID) error {
	if err := gs.countRead(g, b.StreamOf(i), first); err != nil {
		return err
	}
	g.PassMessages(b, i+1)
	return nil
}

// PassSkipped moves a deployment's cursor past message i of b, which the group's cursor skipped
// while the deployment was excluded.
func (g *Group) PassSkipped(b *block.Block, i uint32) {
	dep := b.Dep(i)
	g.Pass(dep, g.Parts[dep], b.Base+uint64(i)+1)
	g.entriesRead = -1
}

// resetCursors puts the cursors of the group and of its deployments at an offset.
func (g *Group) resetCursors(next uint64) {
	g.next = next
	g.resetPartitions()
	g.countAhead()
	g.rebuild()
	g.blockHint = nil
	g.dirty = true
}

// SetPosition moves a group's cursor to just after id.
//
// Expired leases are cleaned up first, against the old cursor, so that the result does not depend
// on when a replica does its lazy cleanup. Skipped entries are counted as lost unless the group was
// just created.
func (gs *Set) SetPosition(g *Group, id proto.StreamID, created bool) error {
	gs.FinishCleanup(g)
	gs.Fold(g)
	next, err := gs.Topics.OffsetAfterID(g.Topic, id)
	if err != nil {
		return err
	}
	if !created {
		gs.Audit(g).abandon(next, proto.LostSkipped)
	}
	g.lastID, g.aside = id, nil
	g.tellIndex(KeyIndex.Reorder)
	if next < g.next {
		g.resetCursors(next)
	} else {
		g.Advance(next)
		for dep, p := range g.Parts {
			g.Pass(dep, p, next)
			for i := range p.Open {
				if s := &p.Open[i]; proto.Less(s.after, id) {
					s.after = id
				}
			}
		}
	}
	gs.restartForeign(g)
	gs.Audit(g).resetLedger()
	g.dirty = true
	return nil
}

// countRead updates the group's entries-read counter (shown by XINFO GROUPS) when it delivers the
// new stream entry id. It computes the stream's length only if id is the stream's first entry,
// because that takes a full scan if entries expire out of order.
func (gs *Set) countRead(g *Group, id, first proto.StreamID) error {
	t, length := g.Topic, uint64(1)
	switch {
	case g.entriesRead >= 0 && !proto.Less(g.lastID, first) && !t.HasDeletedAfter(first, g.lastID, length):
		g.entriesRead++
		return nil
	case t.Added() == 0:
		return nil
	case !proto.Less(first, id):
		var err error
		if length, err = gs.Topics.Length(t, gs.Store.Stamp.Cluster); err != nil {
			return err
		}
	}
	g.entriesRead = t.EntriesAddedUpTo(id, first, length)
	return nil
}

// SetID moves a group to the position in an XGROUP CREATE or SETID command.
func (gs *Set) SetID(g *Group, c *proto.StreamGroup) error {
	id := c.ID
	if c.Last {
		id = g.Topic.LastID()
	}
	g.entriesRead = max(c.EntriesRead, -1)
	gs.Topics.MarkMetadataChanged(g.Topic)
	if g.hasWaiters {
		gs.RecheckWaiters(g)
	}
	gs.Topics.ScheduleDrop(g.Topic)
	return gs.SetPosition(g, id, c.Op == proto.GroupCreate)
}

// Seek moves all of a group's cursors to start, and drops its unacknowledged messages except the
// dead letters and those of keptBySeek. Skipped messages count as lost unless the group was just
// created.
func (gs *Set) Seek(g *Group, start *proto.Start, created bool) error {
	g.assertClean()
	next, pos, err := gs.Topics.ResolveStart(g.Topic, start)
	if err != nil {
		return err
	}
	var kept func(uint64, *Lease) bool
	if !created {
		kept = gs.keptBySeek(g, start, next)
	}
	if gs.needsSteps(g, g.Unacked()) {
		gs.Audit(g).abandon(next, proto.LostSkipped)
		c := gs.beginCleanup(g)
		c.seeks, c.backwards, c.to = true, kept != nil, next
	} else {
		if !created {
			gs.Audit(g).beforeSeek(next, kept)
		}
		notDead := func(kind EntryKind, _ uint32) bool { return kind != KindDeadLetter }
		g.RemoveAll(Removal{To: order.Endless, Lost: proto.NotLost, Wanted: notDead, except: kept, sparesNone: g.clearedBySeek(next)})
	}
	g.lastID = pos
	g.resetCursors(next)
	if created {
		g.recordStart()
	}
	if g.aside != nil {
		gs.passAside(g)
	}
	gs.restartForeign(g)
	gs.Audit(g).resetLedger()
	gs.Topics.ScheduleDrop(g.Topic)
	return nil
}

// keptBySeek selects the pending messages that a seek to offset next would not deliver again. It is
// nil below feature level 6, and unless the seek goes backwards: to the beginning, or before a
// message that the group has passed or received.
func (gs *Set) keptBySeek(g *Group, start *proto.Start, next uint64) func(uint64, *Lease) bool {
	a := gs.Audit(g)
	repeated := func(b *block.Block, i uint32) bool { return !g.Undelivered(b, i, a.Now) }
	if gs.Store.Level < feature.Level6 || start.Kind != proto.StartBeginning && !a.findsLive(next, repeated) {
		return nil
	}
	return func(off uint64, l *Lease) bool {
		return !l.Idle() && !g.Topic.Removed(off) && (off < next || a.outlivesMessage(off, l))
	}
}

// clearedBySeek selects the evicted chunks in which keptBySeek finds nothing.
func (g *Group) clearedBySeek(next uint64) func(*Chunk) bool {
	return func(c *Chunk) bool {
		return c.Base >= next && !g.keepsIn(c) || !c.Summary.has(func(k entryClass) bool { return k.kind.Pending() })
	}
}
