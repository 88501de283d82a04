package stream

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// excess returns how many entries a trim asks to remove.
func excess(gs *group.Set, t *topic.Topic, c *proto.Trim) (uint64, error) {
	now := gs.Store.Stamp.Cluster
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
		to := t.Next()
		if b != nil {
			to = b.Base + uint64(i)
		}
		if n, err = gs.Topics.LiveBelow(t, to, now); err != nil {
			return 0, err
		}
		all = to == t.Next()
	}
	return proto.TrimCount(c, n, all && gs.Store.Level >= feature.Level2), nil
}

// trim removes entries, and returns their number. The caller has checked canTrim.
func trim(gs *group.Set, t *topic.Topic, c *proto.Trim) (uint64, error) {
	now := gs.Store.Stamp.Cluster
	n, err := excess(gs, t, c)
	if n == 0 || err != nil {
		return 0, err
	}
	to, err := gs.Topics.OffsetAfter(t, n, now)
	if err != nil {
		return 0, err
	}
	switch c.Refs {
	case proto.Acked:
		if n, err = trimAcked(gs, t, c, n, to); n == 0 || err != nil {
			return 0, err
		}
	case proto.DelRef:
		dropRefs(gs, t, to)
		trimBelow(t, to)
	default:
		for _, g := range group.Of(t).ByInc {
			if g.DeadLetters.Enabled() {
				g.Fold() // dead-letter the entries that ran out of deliveries before this trim
			}
		}
		trimBelow(t, to)
	}
	group.Trimmed(t)
	dropTrimmedIfFull(gs, t)
	gs.Topics.MarkChanged(t)
	return n, nil
}

// trimBelow removes the entries below an offset, and counts undelivered ones as lost for each group.
func trimBelow(t *topic.Topic, to uint64) {
	for _, g := range group.Of(t).ByInc { // map order does not matter
		if g.Losses.Ledger.Low < to {
			g.Audit().WriteOff(to, proto.LostRemoved)
		}
	}
	t.RemoveBelow(to)
}

// ackedScanMax limits the entries that an approximate trim with ACKED examines, and below feature
// level 5 an exact one.
const ackedScanMax = 10_000

// canTrim reports false for an exact trim with ACKED that might have to examine more than
// limits.TrimAckedMax entries.
func canTrim(gs *group.Set, t *topic.Topic, c *proto.Trim) (bool, error) {
	if c.Refs != proto.Acked || c.Approx || gs.Store.Level < feature.Level5 || t.Next()-t.First() <= limits.TrimAckedMax {
		return true, nil
	}
	examined, err := excess(gs, t, c)
	if examined == 0 || err != nil {
		return err == nil, err
	}
	if c.By == proto.TrimMaxLen { // each entry that is kept extends the scan
		for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
			g := group.Of(t).ByInc[inc]
			g.Fold()
			examined += uint64(g.Unacked.Len())
		}
	}
	to, err := receivedBelow(gs, t, t.Next())
	if examined <= limits.TrimAckedMax || to <= t.First() || err != nil {
		return err == nil, err
	}
	received, err := gs.Topics.LiveBelow(t, to, gs.Store.Stamp.Cluster)
	return err == nil && received <= limits.TrimAckedMax, err
}

// receivedBelow lowers an offset to the first one that some group has yet to receive.
func receivedBelow(gs *group.Set, t *topic.Topic, to uint64) (uint64, error) {
	for _, g := range group.Of(t).ByInc { // map order does not matter
		next := g.Cursors.Next()
		if next < to && g.Rules().LastIDSkipsMessages { // the group's last-delivered ID may be ahead of its cursor
			b, i, err := gs.Topics.FirstLive(t, g.BlockHint(), next, gs.Store.Stamp.Cluster, false)
			if err == nil && b != nil && !proto.Less(g.Cursors.LastID(), b.StreamOf(i)) {
				next, err = gs.Topics.OffsetAfterID(t, g.Cursors.LastID())
			}
			if err != nil {
				return 0, err
			}
		}
		to = min(to, next)
	}
	return to, nil
}

// trimAcked removes up to want entries that every group has acknowledged. The first want entries
// end at offset to. From feature level 5, MAXLEN looks beyond that to make up for those it keeps.
func trimAcked(gs *group.Set, t *topic.Topic, c *proto.Trim, want, to uint64) (n uint64, err error) {
	now, scan := gs.Store.Stamp.Cluster, ackedScanMax
	if gs.Store.Level >= feature.Level5 && c.By == proto.TrimMaxLen {
		to = t.Next()
	}
	if gs.Store.Level >= feature.Level5 && !c.Approx {
		scan = 2 * limits.TrimAckedMax // canTrim does not count the entries that XADD then adds
	}
	if to, err = receivedBelow(gs, t, to); err != nil {
		return 0, err
	}
	var b *block.Block
	var i uint32
	for off := t.First(); scan > 0 && n < want; off, scan = off+1, scan-1 {
		if b, i, err = gs.Topics.FirstLive(t, b, off, now, false); b == nil || err != nil {
			return n, err
		}
		off = b.Base + uint64(i)
		if off >= to {
			return n, nil
		}
		if !group.Needed(t, b, i, now) {
			group.Deleting(t, b, i)
			if err := gs.Remove(t, b, off); err != nil {
				return n, err
			}
			n++
		}
	}
	return n, nil
}

// dropRefs removes the live entries below an offset from every group's unacknowledged set (DELREF).
func dropRefs(gs *group.Set, t *topic.Topic, to uint64) {
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		g := group.Of(t).ByInc[inc]
		g.Fold()
		gs.Store.DirtyBytes.Add(int64(24 * g.Stream.DropRefs(to)))
		g.Polls.RecheckIfAny()
	}
}

// dropTrimmedIfFull removes the references to trimmed stream entries from each pending list or dead-letter list that is full. Trimmed
// entries can never be delivered again, so below feature level 3 their references would block the group forever. From level 3 they do not
// block it, but the same thresholds bound how many a stream with MAXLEN accumulates.
func dropTrimmedIfFull(gs *group.Set, t *topic.Topic) {
	most := limits.ParkedPerGroupMax
	if gs.Store.Level < feature.Level2 {
		most = math.MaxInt
	}
	for _, inc := range order.SortedWhere(group.Of(t).ByInc, func(g *group.Group) bool { return g.Unacked.Held() >= g.Leases.Limit() || g.Unacked.Len() >= most }) {
		g := group.Of(t).ByInc[inc]
		g.Fold()
		pending, parkedFull := g.Unacked.Held() >= g.Leases.Limit(), g.Unacked.DeadLetters() >= most
		if !pending && !parkedFull {
			continue
		}
		n := g.Stream.DropTrimmed(group.TrimmedRefs{Pending: pending, DeadLetters: parkedFull})
		gs.Store.DirtyBytes.Add(int64(24 * n))
		g.Polls.RecheckIfAny()
	}
}

func applyTrim(sh *shard.Shard, c *proto.StreamTrim, res *proto.Result) error {
	t, code := sh.Keyspace.FindStream(c.Key)
	if t == nil {
		if code != errs.TopicNotFound {
			res.Code = code
		}
		return nil
	}
	if ok, err := canTrim(sh.Groups, t, &c.Trim); !ok {
		res.Code = errs.Conflict
		return err
	}
	n, err := trim(sh.Groups, t, &c.Trim)
	if n > 0 {
		sh.Topics.MarkStreamed(t)
		sh.Keyspace.NotifyStream("xtrim", c.Key)
	}
	res.Count = int64(n)
	return err
}

func applyDelete(sh *shard.Shard, c *proto.StreamDelete, res *proto.Result) error {
	t, code := sh.Keyspace.FindStream(c.Key)
	if code == errs.WrongType || code == errs.Moved {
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
			sh.Topics.MarkStreamed(t)
			res.Count++
		}
		if c.Each {
			res.Stream.Statuses[i] = status
		}
	}
	if res.Count > 0 {
		dropTrimmedIfFull(sh.Groups, t)
		sh.Keyspace.NotifyStream("xdel", c.Key)
	}
	return nil
}

// deleteEntry deletes an entry, handling references from pending lists as refs says.
func deleteEntry(gs *group.Set, t *topic.Topic, id proto.StreamID, refs proto.RefPolicy) (int8, error) {
	now := gs.Store.Stamp.Cluster
	b, i, err := gs.Topics.EntryAt(t, id, now)
	if err != nil || b == nil {
		if err == nil && refs == proto.DelRef && gs.Store.Level >= feature.Level2 {
			dropRefsTo(gs, t, id)
		}
		if err == nil && refs == proto.Acked && gs.Store.Level >= feature.Level5 && referenced(t, id, now) {
			return proto.StatusKept, nil
		}
		return proto.StatusNotFound, err
	}
	off := b.Base + uint64(i)
	if refs == proto.Acked && group.Needed(t, b, i, now) {
		return proto.StatusKept, nil
	}
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		g := group.Of(t).ByInc[inc]
		g.Fold()
		g.Losses.BeforeRemove(b, i, proto.LostRemoved)
		// Remove a dead letter's reference whatever the policy: without its message it could be neither listed nor redriven.
		if l := g.Unacked.Find(off); l != nil && (refs == proto.DelRef || g.Rules().DeletionEndsDeadLetters && l.DeadLetter()) {
			g.Leases.Remove(off, l, proto.LostRemoved)
			g.Polls.RecheckIfAny()
		}
	}
	group.Deleting(t, b, i)
	return proto.StatusDeleted, gs.RemoveEntry(t, b, i)
}

// referenced reports whether a group has an ID pending or has not reached it.
func referenced(t *topic.Topic, id proto.StreamID, now int64) bool {
	for _, g := range group.Of(t).ByInc { // map order does not matter
		if _, l := g.Stream.Pending(now).Find(id); l != nil || proto.Less(g.Cursors.LastID(), id) {
			return true
		}
	}
	return false
}

// dropRefsTo removes an already deleted entry from every group's pending list.
func dropRefsTo(gs *group.Set, t *topic.Topic, id proto.StreamID) {
	now := gs.Store.Stamp.Cluster
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		g := group.Of(t).ByInc[inc]
		if off, l := g.Stream.Pending(now).Find(id); l != nil && !l.HeldByHTTP(gs.Store.CommandTime().Cluster) {
			g.RaiseVersion()
			g.Stream.DropRemoved(off, l)
			gs.Store.DirtyBytes.Add(24)
			g.Polls.RecheckIfAny()
		}
	}
}
