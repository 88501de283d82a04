package backlog

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/cursor"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// FirstUndelivered returns the first live, undelivered message at or after off, or nil. The scan is bounded: after skipping too many excluded or
// already delivered messages it returns the next one regardless, and a receive continues from there.
func FirstUndelivered(ts *topic.Set, g *group.Group, off uint64, now int64, apply bool) (*block.Block, uint32, error) {
	return FirstUnread(ts, g, off, now, false, apply)
}

// FirstUnread returns the first live, undelivered message at or after off, in a bounded scan. With pending set it also returns pending
// messages that XREADGROUP would redeliver.
func FirstUnread(ts *topic.Set, g *group.Group, off uint64, now int64, pending, apply bool) (*block.Block, uint32, error) {
	for looks, skips := group.SkipsMax, ts.Store.ScanLimit(); ; skips-- {
		b, i, err := ts.FirstLive(g.Topic, g.BlockHint(), off, now, apply)
		if err != nil || b == nil {
			return nil, 0, err
		}
		off = b.Base + uint64(i)
		if n := g.Cursors.Skips(b, i); n > 0 {
			looks--
			if looks == 0 {
				return b, i, nil
			}
			off += uint64(n)
			continue
		}
		var l *life.Message
		if g.Unacked.Ahead() > 0 {
			l = g.Unacked.Find(off)
		}
		if (l == nil || pending && !l.SkippedByRead(now)) && proto.Less(g.Cursors.LastID(), b.StreamOf(i)) || skips <= 0 {
			return b, i, nil
		}
		off++
	}
}

// FirstUndeliveredOf returns the first live, undelivered message of a deployment below offset end. After skipping too many
// delivered messages it returns the next one regardless.
func FirstUndeliveredOf(gs *group.Set, g *group.Group, dep, end uint64, now int64) (*block.Block, uint32, error) {
	for off, skips := uint64(0), gs.Store.ScanLimit(); ; off, skips = off+1, skips-1 {
		b, i, after, err := g.Deployments.Unread(dep, off, now)
		if err != nil || b == nil {
			return nil, 0, err
		}
		off = b.Base + uint64(i)
		if off >= end {
			return nil, 0, nil
		}
		if g.Unacked.Find(off) == nil && proto.Less(after, b.StreamOf(i)) || skips <= 0 {
			return b, i, nil
		}
	}
}

// FirstSkipped returns the first message at or after off that the group's cursor skipped while its deployment was excluded, or nil.
func FirstSkipped(gs *group.Set, g *group.Group, off uint64, now int64) (*block.Block, uint32, error) {
	l := SkippedIterator{from: off}
	return l.Next(gs, g, now)
}

// SkippedIterator iterates in log order over the undelivered messages that a group's cursor passed while their deployments were excluded.
// It caches each deployment's first message, because there may be thousands of deployments and each step changes only one of them.
type SkippedIterator struct {
	from uint64
	// heads holds, for each formerly excluded deployment, the first undelivered message that the group's cursor passed during the
	// exclusion. It is sorted by offset, and valid once known is set.
	heads []skippedHead
	known bool
}

// skippedHead is a deployment's first undelivered message among those that the group's cursor passed while the deployment was excluded.
type skippedHead struct {
	off, dep uint64
	b        *block.Block
	i        uint32
}

// Next returns the next undelivered message of a formerly excluded deployment, or nil. The caller must have moved the deployment's cursor
// past the previous one.
func (l *SkippedIterator) Next(gs *group.Set, g *group.Group, now int64) (*block.Block, uint32, error) {
	var look []uint64
	if !l.known {
		look, l.known = order.SortedKeys(g.Cursors.Deployments()), true
	} else if len(l.heads) > 0 {
		look, l.heads = []uint64{l.heads[0].dep}, l.heads[1:]
	}
	for _, dep := range look {
		p := g.Cursors.Deployments()[dep]
		if !p.Behind() {
			continue
		}
		search := NewSearch(gs, g, math.MaxInt, now)
		b, i, err := search.Next(dep, l.from, p.End())
		if err != nil {
			return nil, 0, err
		}
		if b != nil {
			l.heads = append(l.heads, skippedHead{b.Base + uint64(i), dep, b, i})
		}
	}
	if len(l.heads) == 0 {
		return nil, 0, nil
	}
	slices.SortFunc(l.heads, func(a, b skippedHead) int { return cmp.Compare(a.off, b.off) })
	return l.heads[0].b, l.heads[0].i, nil
}

// FollowDeploymentCursors moves the group's cursor past the messages that deployment cursors have passed, so that they no longer count as backlog.
func FollowDeploymentCursors(g *group.Group, now int64) error {
	for range group.SkipsMax {
		b, i, err := g.AtCursor(now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.Base + uint64(i)
		unread, _, _ := g.Cursors.Unread(b.Dep(i), off)
		for g.Deployments.SetsAside(b.Dep(i)) && unread < b.Base+uint64(b.DepEnd(i)) && g.Unacked.Find(unread) != nil {
			unread++
		}
		if unread == off {
			break
		}
		g.AdvanceIn(b, uint32(min(unread-b.Base, uint64(b.DepEnd(i)))))
	}
	return nil
}

// SkipDeliveredByID moves a group's cursors past messages that were delivered by ID. The group remembers an acknowledged message until a
// cursor passes it, so a group that is read only by ID would otherwise fill up. The cursors stop at messages pending for a Valkey consumer,
// because XREADGROUP redelivers those.
//
// dep is the deployment of the requested message. Its cursor also advances, even past undelivered messages of other deployments.
func SkipDeliveredByID(g *group.Group, dep uint64, now int64) error {
	given := func(b *block.Block, i uint32) bool {
		l := g.Unacked.Find(b.Base + uint64(i))
		return l != nil && l.Consumer() == 0
	}
	for range group.SkipsMax {
		b, i, err := g.AtCursor(now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		n := g.Cursors.Skips(b, i)
		if n == 0 {
			if !given(b, i) {
				g.Advance(b.Base + uint64(i)) // this message is undelivered, so move the cursor only up to it
				break
			}
			n = 1
		}
		g.AdvanceIn(b, i+n)
	}
	var own *cursor.Deployment
	if g.Unacked.Finished() > 0 && dep != 0 && g.Unacked.Held() >= g.Leases.Limit() {
		var err error
		if own, _, err = g.Deployments.Cursor(dep); err != nil { // own is nil if the group has too many deployments
			return err
		}
	}
	looks := group.SkipsMax
	// Advance the deployments' cursors only if the group remembers messages that were acknowledged ahead of its cursor (AckedAhead). Otherwise
	// advancing them frees no memory.
	for _, dep := range order.SortedWhere(g.Cursors.Deployments(), func(p *cursor.Deployment) bool { return g.Unacked.Finished() > 0 && (p == own || p.Skipped()) }) {
		for p := g.Cursors.Deployments()[dep]; (p == own || p.Skipped()) && looks > 0; looks-- {
			b, i, err := g.Deployments.PassGone(dep, p)
			if err != nil {
				return err
			}
			if b == nil || !given(b, i) {
				break
			}
			g.Deployments.Pass(dep, p, b.Base+uint64(i)+1)
		}
	}
	g.Polls.RecheckIfAny()
	return nil
}

// FirstUndeliveredFor returns the first undelivered message for a receive with the given deployment, which may be empty.
func FirstUndeliveredFor(gs *group.Set, g *group.Group, deployed string, now int64) (b *block.Block, i uint32, err error) {
	if deployed != "" {
		return FirstUndeliveredOf(gs, g, proto.Deployment(deployed), order.Endless, now)
	}
	if g.Cursors.Behind() > 0 {
		if b, i, err = FirstSkipped(gs, g, 0, now); b != nil || err != nil {
			return b, i, err
		}
	}
	return FirstUndelivered(gs.Topics, g, g.Cursors.Next(), now, false)
}
