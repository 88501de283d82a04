package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// trim trims a topic and returns the number of entries removed.
func trim(gs *groupState, t *topic.Topic, c *proto.Trim) (uint64, error) {
	now := gs.Stamp.Cluster
	var n uint64
	all := false
	switch c.By {
	case proto.TrimMaxLen:
		length, err := gs.Topics.Length(t, now)
		if err != nil || length <= c.MaxLen {
			return 0, err
		}
		n, all = length-c.MaxLen, c.MaxLen == 0
	case proto.TrimMinID:
		b, i, err := gs.Topics.FirstFromID(t, c.MinID, now)
		if err != nil {
			return 0, err
		}
		to := t.Next
		if b != nil {
			to = b.Base + uint64(i)
		}
		if n, err = gs.Topics.LiveBelow(t, to, now); err != nil {
			return 0, err
		}
		all = to == t.Next
	}
	if n = proto.TrimCount(c, n, all && gs.Level >= feature.Level2); n == 0 {
		return 0, nil
	}
	to, err := gs.Topics.OffsetAfter(t, n, now)
	if err != nil {
		return 0, err
	}
	switch c.Refs {
	case proto.Acked:
		if n, err = trimAcked(gs, t, to, now); n == 0 || err != nil {
			return 0, err
		}
	case proto.DelRef:
		dropRefs(gs, t, to)
		trimBelow(gs, t, to)
	default:
		for _, g := range groupsOf(t).byInc {
			if g.settings.Park {
				gs.fold(g) // park the entries that exhausted their deliveries before this trim
			}
		}
		trimBelow(gs, t, to)
	}
	gs.deletedFrom(t)
	dropTrimmedIfFull(gs, t)
	t.Changed, t.Dirty = gs.Index, true
	gs.NoteKey(t.Name)
	gs.DirtyBytes.Add(64)
	return n, nil
}

// trimBelow removes the entries below an offset, and counts undelivered ones as lost for each
// group.
func trimBelow(gs *groupState, t *topic.Topic, to uint64) {
	for _, g := range groupsOf(t).byInc { // map order does not matter
		if g.ledger.Low < to {
			gs.audit(g).writeOff(to, proto.LostRemoved)
		}
	}
	t.RemoveBelow(to)
}

// ackedLooks limits the entries that one trim with ACKED examines. Every trim examines the pending
// ones again.
const ackedLooks = 10_000

// trimAcked removes the entries below an offset that every group has acknowledged.
func trimAcked(gs *groupState, t *topic.Topic, to uint64, now int64) (n uint64, err error) {
	for _, g := range groupsOf(t).byInc { // keep what any group has not received yet
		next := g.next
		if next < to && gs.Level >= feature.Level2 { // the group's last-delivered ID may be ahead of its cursor
			b, i, err := gs.Topics.FirstLive(t, g.cur, next, now, false)
			if err == nil && b != nil && !proto.Less(g.pos, b.StreamOf(i)) {
				next, err = gs.Topics.OffsetAfterID(t, g.pos)
			}
			if err != nil {
				return 0, err
			}
		}
		to = min(to, next)
	}
	var b *block.Block
	var i uint32
	off := t.First
	for range ackedLooks {
		if b, i, err = gs.Topics.FirstLive(t, b, off, now, false); b == nil || err != nil {
			return n, err
		}
		off = b.Base + uint64(i)
		if off >= to {
			return n, nil
		}
		if !needed(t, b, i, now) {
			if err := gs.remove(t, b, off); err != nil {
				return n, err
			}
			n++
		}
		off++
	}
	return n, nil
}

// needed reports whether some group has yet to receive or acknowledge a message.
func needed(t *topic.Topic, b *block.Block, i uint32, now int64) bool {
	off, dep := b.Base+uint64(i), b.Dep(i)
	for _, g := range groupsOf(t).byInc { // map order does not matter
		l := g.find(off)
		if l == nil {
			if !g.passed(off, dep) && (*g.level < feature.Level2 || g.reaches(b, i)) {
				return true
			}
			continue
		}
		if v, ok := g.view(off, l, now); ok && v.state != settledAhead {
			g.observe(l)
			return true
		}
	}
	return false
}

// dropRefs removes the live entries below an offset from every group's unacknowledged set (DELREF).
func dropRefs(gs *groupState, t *topic.Topic, to uint64) {
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		gs.fold(g)
		gs.DirtyBytes.Add(int64(24 * g.removeAll(removal{to: to, stored: true, lost: proto.LostRemoved})))
		if g.parked {
			gs.recheckWaiters(g)
		}
	}
}

// dropTrimmedIfFull drops entries before the start of the stream from pending lists and dead-letter lists
// that are full. They can never be delivered again, and would block the group forever. From level 3
// on only live leases block a group, but the same thresholds limit what a capped stream leaves
// behind.
func dropTrimmedIfFull(gs *groupState, t *topic.Topic) {
	most := limits.ParkedPerGroupMax
	if gs.Level < feature.Level2 {
		most = math.MaxInt
	}
	for _, inc := range order.SortedWhere(groupsOf(t).byInc, func(g *group) bool { return g.unsettled() >= gs.unsettledLimit(g) || g.live >= most }) {
		g := groupsOf(t).byInc[inc]
		gs.fold(g)
		pending, parkedFull := g.unsettled() >= gs.unsettledLimit(g), g.parkedCount >= most
		if !pending && !parkedFull {
			continue
		}
		n := g.removeAll(removal{to: t.First, lost: proto.LostRemoved, wanted: func(kind entryKind, consumer uint32) bool {
			return pending && (kind == kindWaiting || kind == kindLeased && consumer != 0) || parkedFull && kind == kindParked
		}})
		gs.DirtyBytes.Add(int64(24 * n))
		if g.parked {
			gs.recheckWaiters(g)
		}
	}
}

func applyStreamTrim(sh *shardState, c *proto.StreamTrim, res *proto.Result) error {
	t, code := sh.Keyspace.findStream(c.Key)
	if t == nil {
		if code == errs.WrongType {
			res.Code = code
		}
		return nil
	}
	n, err := trim(sh.Groups, t, &c.Trim)
	res.Count = int64(n)
	return err
}

func applyStreamDelete(sh *shardState, c *proto.StreamDelete, res *proto.Result) error {
	t, code := sh.Keyspace.findStream(c.Key)
	if code == errs.WrongType {
		res.Code = code
		return nil
	}
	if c.Each {
		res.Stream = &proto.StreamResult{Statuses: make([]int8, len(c.IDs))}
	}
	for i, id := range c.IDs {
		status := proto.StatusNotFound
		if t != nil {
			var err error
			if status, err = deleteEntry(sh.Groups, t, id, c.Refs); err != nil {
				return err
			}
		}
		if status == proto.StatusDeleted {
			res.Count++
		}
		if c.Each {
			res.Stream.Statuses[i] = status
		}
	}
	if res.Count > 0 {
		dropTrimmedIfFull(sh.Groups, t)
	}
	return nil
}

// deleteEntry deletes an entry, handling references from pending lists as refs says.
func deleteEntry(gs *groupState, t *topic.Topic, id proto.StreamID, refs proto.RefPolicy) (int8, error) {
	now := gs.Stamp.Cluster
	b, i, err := gs.Topics.EntryAt(t, id, now)
	if err != nil || b == nil {
		if err == nil && refs == proto.DelRef && gs.Level >= feature.Level2 {
			dropRefsTo(gs, t, id)
		}
		return proto.StatusNotFound, err
	}
	off := b.Base + uint64(i)
	if refs == proto.Acked && needed(t, b, i, now) {
		return proto.StatusKept, nil
	}
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		gs.fold(g)
		gs.audit(g).removing(b, i)
		// A parked entry whose message is deleted could be neither listed nor redriven.
		if l := g.find(off); l != nil && (refs == proto.DelRef || gs.Level >= feature.Level2 && l.state == parked) {
			g.forfeit(off, l, proto.LostRemoved)
			if g.parked {
				gs.recheckWaiters(g)
			}
		}
	}
	gs.deletedFrom(t)
	return proto.StatusDeleted, gs.removeEntry(t, b, i)
}

// dropRefsTo removes an already deleted entry from every group's pending list.
func dropRefsTo(gs *groupState, t *topic.Topic, id proto.StreamID) {
	now := gs.Stamp.Cluster
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		if off, l := g.findID(id, now); l != nil && !l.heldByHTTP(gs.CommandTime().Cluster) {
			g.raiseVersion()
			g.dropRemoved(off, l)
			gs.DirtyBytes.Add(24)
			if g.parked {
				gs.recheckWaiters(g)
			}
		}
	}
}
