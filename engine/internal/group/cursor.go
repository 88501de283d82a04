package group

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
)

// AtCursor returns the first live message at or after the group's cursor. If there is none, it
// moves the cursor to the end of the log.
func (g *Group) AtCursor(ts *topic.Set, now int64) (*block.Block, uint32, error) {
	b, i, err := ts.FirstLive(g.Topic, g.Cur, g.Next, now, true)
	if err != nil {
		return nil, 0, err
	}
	if g.Cur = b; b == nil && g.Next != g.Topic.Next {
		g.Advance(g.Topic.Next)
	}
	return b, i, nil
}

// Advance moves the cursor to next. The messages passed must be delivered, expired or already
// acknowledged.
func (g *Group) Advance(next uint64) {
	pass := func(off uint64, l *Lease) {
		if g.Passed(off, l.Dep) {
			return // the cursor of this message's deployment has already passed it
		}
		if p := g.Parts[l.Dep]; p != nil && p.Keeps(off) {
			return // the message was skipped while its deployment was excluded, so only that deployment's cursor can pass it
		}
		if l.State == SettledAhead {
			g.Remove(off, l)
		} else {
			g.Ahead--
		}
	}
	if g.Ahead > 0 {
		for c := range g.ChunksIn(g.Next, next) {
			g.EachIn(c, g.Next, next, pass)
		}
	}
	g.Next = next
	g.Dirty = true
}

// AdvanceIn moves the group's cursor past the first n messages of b. It also raises the group's
// last-delivered stream ID (Pos), unless that is already higher.
func (g *Group) AdvanceIn(b *block.Block, n uint32) {
	g.Advance(b.Base + uint64(n))
	if id := b.StreamOf(n - 1); proto.Less(g.Pos, id) {
		g.Pos, g.EntriesRead = id, -1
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
	g.Pos = b.StreamOf(n - 1)
}

// PassUnread is PassMessages for messages that XREADGROUP skips. The number of entries read becomes
// unknown.
func (g *Group) PassUnread(b *block.Block, n uint32) {
	g.PassMessages(b, n)
	g.EntriesRead = -1
}

// PassRead moves the cursor past message i of b, and counts it as read by XREADGROUP. first is the
// stream's first ID.
func (gs *Set) PassRead(g *Group, b *block.Block, i uint32, first proto.StreamID) error {
	if err := gs.CountRead(g, b.StreamOf(i), first); err != nil {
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
	g.EntriesRead = -1
}

// resetCursors puts the cursors of the group and of its deployments at an offset.
func (g *Group) resetCursors(next uint64) {
	g.Next = next
	g.ResetPartitions()
	g.CountAhead()
	g.Rebuild()
	g.Cur = nil
	g.Dirty = true
}

// SetPosition moves a group's cursor to just after id.
//
// Expired leases are cleaned up first, against the old cursor, so that the result does not depend
// on when a replica does its lazy cleanup. Skipped entries are counted as lost unless the group was
// just created.
func (gs *Set) SetPosition(g *Group, id proto.StreamID, created bool) error {
	gs.Fold(g)
	next, err := gs.Topics.OffsetAfterID(g.Topic, id)
	if err != nil {
		return err
	}
	if !created {
		gs.Audit(g).Abandon(next, proto.LostSkipped)
	}
	g.Pos, g.Keys = id, nil
	if next < g.Next {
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
	gs.Audit(g).ResetLedger()
	g.Dirty = true
	return nil
}

// CountRead updates the group's entries-read counter (shown by XINFO GROUPS) when it delivers the
// new stream entry id. It computes the stream's length only if id is the stream's first entry,
// because that takes a full scan if entries expire out of order.
func (gs *Set) CountRead(g *Group, id, first proto.StreamID) error {
	t, length := g.Topic, uint64(1)
	switch {
	case g.EntriesRead >= 0 && !proto.Less(g.Pos, first) && !t.HasDeletedAfter(first, g.Pos, length):
		g.EntriesRead++
		return nil
	case t.Added == 0:
		return nil
	case !proto.Less(first, id):
		var err error
		if length, err = gs.Topics.Length(t, gs.Stamp.Cluster); err != nil {
			return err
		}
	}
	g.EntriesRead = t.EntriesAddedUpTo(id, first, length)
	return nil
}

// SetID moves a group to the position in an XGROUP CREATE or SETID command.
func (gs *Set) SetID(g *Group, c *proto.StreamGroup) error {
	id := c.ID
	if c.Last {
		id = g.Topic.Last
	}
	g.EntriesRead = max(c.EntriesRead, -1)
	gs.Topics.MarkChanged(g.Topic)
	if g.HasWaiters {
		gs.RecheckWaiters(g)
	}
	gs.Topics.ScheduleDrop(g.Topic)
	return gs.SetPosition(g, id, c.Op == proto.GroupCreate)
}

// Seek moves all of a group's cursors to start, and drops its unacknowledged messages except the
// dead letters. Skipped messages count as lost unless the group was just created. Group.Fold must
// have run.
func (gs *Set) Seek(g *Group, start *proto.Start, created bool) error {
	next, pos, err := gs.Topics.ResolveStart(g.Topic, start)
	if err != nil {
		return err
	}
	if !created {
		gs.Audit(g).BeforeSeek(next)
	}
	notDead := func(kind EntryKind, _ uint32) bool { return kind != KindParked }
	g.RemoveAll(Removal{To: order.Endless, Lost: proto.NotLost, Wanted: notDead})
	g.Pos = pos
	g.resetCursors(next)
	gs.Audit(g).ResetLedger()
	gs.Topics.ScheduleDrop(g.Topic)
	return nil
}
