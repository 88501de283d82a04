package stream

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// claim assigns a pending entry to consumer k. An entry that has reached the group's delivery limit is dead-lettered instead, except with
// JUSTID (not a delivery) or RETRYCOUNT (which sets the count).
func claim(gs *group.Set, g *group.Group, k *consumer.Consumer, off uint64, l *life.Message, minIdle, granted int64, retry int64, justID bool, room *proto.ReplyBudget, out *[]proto.StreamEntry) error {
	at := gs.Store.CommandTime().Cluster
	if !g.Stream.Claimable(l, minIdle, at) {
		return nil
	}
	if !justID && retry < 0 && g.DeadLetters.Exhausted(l) {
		g.DeadLetters.GiveUp(off, l, proto.ParkMaxDeliveries)
		gs.Store.DirtyBytes.Add(48)
		return nil
	}
	s, size := proto.StreamEntry{ID: l.StreamID()}, uint64(0)
	if !justID {
		if g.Rates.Tokens(at) == 0 {
			return nil // skip the entry, like one that is not idle long enough
		}
		g.Rates.Take(1, at)
		b, i, err := gs.Topics.BlockAt(g.Topic, nil, off)
		if err != nil {
			return err
		}
		size = group.ReplySize(l, b, i)
		s = gs.Topics.StreamEntry(b, i)
	}
	room.ChargeEntry(size, true)
	count := l.Count()
	switch {
	case retry >= 0:
		count = uint32(min(retry, math.MaxUint32))
	case !justID:
		count = l.NextCount()
	}
	g.Stream.Claim(k, off, l, granted, count)
	*out = append(*out, s)
	return nil
}

// beginClaim returns the consumer of an XCLAIM or XAUTOCLAIM, or the code that rejects the command.
func beginClaim(sh *shard.Shard, g *group.Group, consumer string) (*consumer.Consumer, errs.Code) {
	if _, usedUp := sh.Store.ReplyBudget(); usedUp {
		return nil, errs.ReplyTooLarge
	}
	return ensureConsumer(sh, g, consumer)
}

func claimTooNew(c *proto.StreamClaim, level uint32) bool {
	return c.RestMiB > 0 && level < feature.Level7
}

func applyClaim(sh *shard.Shard, g *group.Group, c *proto.StreamClaim, res *proto.Result) error {
	k, code := beginClaim(sh, g, c.Consumer)
	res.Code = code
	if code != errs.OK {
		return nil
	}
	room, _ := sh.Store.ReplyBudget()
	room.AllowRest(c.RestMiB)
	t, now, at := g.Topic, sh.Store.Stamp.Cluster, sh.Store.CommandTime()
	granted := at.Cluster
	if c.Idle >= 0 {
		granted = at.Cluster - c.Idle
	}
	if c.Time >= 0 {
		granted = at.Cluster - (at.Wall - c.Time)
	}
	if granted > at.Cluster || granted < at.Cluster-at.Wall {
		granted = at.Cluster // the time was in the future or before the Unix epoch
	}
	if proto.Less(g.Cursors.LastID(), c.LastID) {
		if err := g.SetPosition(c.LastID, false); err != nil {
			return err
		}
	}
	res.Stream = &proto.StreamResult{}
	for done, id := range c.IDs {
		off, l := g.Stream.Pending(now).Find(id)
		for l != nil && t.Removed(off) { // skip a pending entry whose message was deleted: after XSETID, a newer entry may have the same ID
			g.Stream.DropRemoved(off, l)
			off, l = g.Stream.Pending(now).Find(id)
		}
		b, i, err := sh.Topics.EntryAt(t, id, now)
		if err != nil {
			return err
		}
		size := uint64(0)
		if b != nil && !c.JustID {
			size = b.SizeOf(i)
		}
		if !room.CanClaim(size) {
			if len(res.Stream.Entries) == 0 {
				res.Code, res.Stream = errs.ReplyTooLarge, nil
			} else if sh.Store.Level >= feature.Level5 {
				res.Count = int64(len(c.IDs) - done)
			}
			break
		}
		minIdle, retry := c.MinIdle, c.RetryCount
		switch {
		case l == nil && (b == nil || !c.Force || !g.Leases.HasRoomByID() || !c.JustID && g.Rates.Tokens(at.Cluster) == 0):
			continue
		case l == nil:
			off = b.Base + uint64(i)
			l = g.Unacked.Find(off)
			if l != nil {
				continue // the group acknowledged this entry before its cursor reached it
			}
			l = g.Stream.ForcePending(k.Number(), b, i, 1)
			minIdle = 0 // the entry was not pending, so it has no idle time
			if sh.Store.Level >= feature.Level2 && retry < 0 && !c.JustID {
				retry = 2 // Valkey reports a delivery count of 2 for a forced claim; setting it explicitly also bypasses MaxDeliveries
			}
		}
		if err := claim(sh.Groups, g, k, off, l, minIdle, granted, retry, c.JustID, room, &res.Stream.Entries); err != nil {
			return err
		}
	}
	if out := res.Stream; out != nil {
		first, rest := room.SplitRest([]proto.StreamRead{{Key: c.Key, Entries: out.Entries}}, false)
		out.Entries, out.Rest = first[0].Entries, rest
	}
	g.Polls.RecheckIfAny()
	return nil
}

func applyAutoClaim(sh *shard.Shard, g *group.Group, c *proto.StreamAutoClaim, res *proto.Result) error {
	k, code := beginClaim(sh, g, c.Consumer)
	res.Code = code
	if code != errs.OK {
		return nil
	}
	room, _ := sh.Store.ReplyBudget()
	t, now, at := g.Topic, sh.Store.Stamp.Cluster, sh.Store.CommandTime().Cluster
	count, scan := proto.AutoClaimBounds(c)
	out := &proto.StreamResult{}
	res.Stream = out
	type item struct {
		off uint64
		id  proto.StreamID
	}
	// Collect first and claim afterwards, because claiming changes the set being iterated.
	var claims, gone []item
	g.Stream.Pending(now).Scan(c.Start, nil, 0).Each(func(off uint64, l *life.Message) bool {
		if scan == 0 || count == 0 {
			out.Next = l.StreamID()
			return false
		}
		scan--
		switch {
		case t.Removed(off):
			gone = append(gone, item{off, l.StreamID()})
			count--
		case g.Stream.Claimable(l, c.MinIdle, at):
			claims = append(claims, item{off, l.StreamID()})
			count--
		}
		return true
	})
	for _, it := range gone {
		room.ChargeEntry(0, true)
		out.Deleted = append(out.Deleted, it.id)
		g.Stream.DropRemoved(it.off, g.Unacked.Find(it.off))
	}
	for _, it := range claims {
		l, size := g.Unacked.Find(it.off), uint64(0)
		if room.Shared && !c.JustID {
			b, i, err := sh.Topics.BlockAt(t, nil, it.off)
			if err != nil {
				return err
			}
			size = group.ReplySize(l, b, i)
		}
		if !room.CanClaim(size) {
			out.Next = it.id
			break
		}
		if err := claim(sh.Groups, g, k, it.off, l, c.MinIdle, at, -1, c.JustID, room, &out.Entries); err != nil {
			return err
		}
	}
	g.Polls.RecheckIfAny()
	return nil
}
