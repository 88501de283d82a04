package stream

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/waiter"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func applyReadGroup(sh *shard.Shard, c *proto.StreamReadGroup, res *proto.Result) error {
	if c.RestMiB > 0 && sh.Store.Level < feature.Level7 {
		res.Code = errs.BadRequest // as in a release that cannot decode it
		return nil
	}
	groups := make([]*group.Group, len(c.Streams))
	for i := range c.Streams {
		t, code := sh.Keyspace.FindStream(c.Streams[i].Key)
		if code == errs.WrongType || code == errs.Moved {
			res.Code = code
			return nil
		}
		if t != nil {
			groups[i] = group.Of(t).ByName[c.Group]
		}
		if groups[i] == nil {
			res.Code, res.Count = errs.GroupNotFound, int64(i)
			return nil
		}
		if p := &c.Streams[i]; groups[i].Keyed() && (p.New || p.ID == proto.StreamIDMax) {
			res.Code = errs.KeyedGroup
			return nil
		}
	}
	room, usedUp := sh.Store.ReplyBudget()
	if usedUp {
		res.Code = errs.ReplyTooLarge
		return nil
	}
	// Check that every group accepts the consumer before delivering anything.
	consumers := make([]*consumer.Consumer, len(groups))
	for _, g := range groups {
		g.RaiseVersion()
		if !g.Stream.MakeRoom(c.Consumer) {
			res.Code = errs.TooManyConsumers
			return nil
		}
	}
	for i, g := range groups {
		k, code := ensureConsumer(sh, g, c.Consumer)
		if code != errs.OK {
			res.Code = code
			return nil
		}
		consumers[i] = k
		sh.Topics.MarkStreamed(g.Topic)
	}
	if mib := c.RestMiB; mib > 0 && (!c.NoAck || canTakeBack(groups)) {
		room.AllowRest(mib)
	}
	if size := int64(min(c.Size, proto.AnswerBytes)); size > 0 && size < room.Left {
		aside := room.Left - size
		room.Left = size
		defer func() { room.Left += aside }()
	}
	total := cmp.Or(c.Total, math.MaxUint64)
	out := &proto.StreamResult{}
	full, cut := false, false
	for i := range c.Streams {
		p, g, k := &c.Streams[i], groups[i], consumers[i]
		g.Enter(c.Kind())
		read := proto.StreamRead{Key: p.Key, From: p.ID}
		count := min(total, cmp.Or(c.Count, total))
		var err error
		fresh := p.New || p.ID == proto.StreamIDMax
		if fresh {
			proto.MarkNew(&read)
			var limited bool
			at := sh.Store.CommandTime().Cluster
			limited, err = readNew(sh.Groups, g, k, c, min(count, uint64(g.Rates.Tokens(at))), &read, room)
			g.Rates.Take(len(read.Entries), at)
			full = full || limited
		} else {
			g.Cleanup.Finish()
			err = readHistory(sh.Groups, g, k, count, &read, room)
		}
		if err != nil {
			return err
		}
		cut = cut || read.Cut
		// Omit a read of the consumer's pending entries that the reply size limit left empty: the client would conclude that nothing is
		// pending.
		if len(read.Entries) > 0 || !fresh && !read.Cut {
			out.Reads = append(out.Reads, read)
		}
		total -= uint64(len(read.Entries))
		sh.Groups.Large.Weigh(g)
		g.Polls.RecheckIfAny()
	}
	if len(out.Reads) > 0 {
		out.Reads, out.Rest = room.SplitRest(out.Reads, c.NoAck)
		res.Stream = out
		if cut && sh.Store.Level >= feature.Level5 {
			res.Count = 1
		}
		return nil
	}
	switch {
	case cut:
		res.Code = errs.ReplyTooLarge // earlier commands in the transaction used up the reply budget
	case full:
		res.Code = errs.UnsettledLimit
	}
	if c.Park {
		res.Parked = true
		for _, g := range groups {
			waiter.Add(sh.Groups, g, "")
		}
	}
	return nil
}

// canTakeBack reports whether XNACK FORCE could return entries to the groups, should the rest of a NOACK read fail to load.
func canTakeBack(groups []*group.Group) bool {
	for _, g := range groups {
		g.Fold()
		if !takesBack(g) {
			return false
		}
	}
	return true
}

// takesBack reports whether XNACK FORCE may add an entry to a group. That takes no lease, so from feature level 8 the limit does not apply.
func takesBack(g *group.Group) bool {
	return g.Rules().WorksInSteps || g.Leases.HasRoomByID()
}

// readSkipped delivers messages that the group's cursor skipped while their deployment was excluded. done means that the read must stop,
// and full that the group is at its limit of unacknowledged messages.
func readSkipped(gs *group.Set, g *group.Group, k *consumer.Consumer, c *proto.StreamReadGroup, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) (done, full bool, err error) {
	var left backlog.SkippedIterator
	for now, at := gs.Store.Stamp.Cluster, gs.Store.CommandTime().Cluster; g.Cursors.Behind() > 0 && uint64(len(read.Entries)) < count; {
		b, i, err := left.Next(gs, g, now)
		if err != nil {
			return false, false, err
		}
		g.Deployments.AdvanceSkipped(b, i)
		if b == nil {
			break
		}
		switch {
		case g.Held(b, i) > at:
			return true, false, nil
		case !c.NoAck && !g.Leases.HasRoom():
			return false, true, nil
		case !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty):
			read.Cut = true
			return true, false, nil
		}
		g.Deployments.PassSkipped(b, i)
		read.Entries = append(read.Entries, gs.Topics.StreamEntry(b, i))
		g.Stream.ReadNew(k, b, i, nil, c.NoAck)
	}
	return false, false, nil
}

// entriesPreallocMax limits how many entries a read preallocates.
const entriesPreallocMax = 256

// readNew implements XREADGROUP ">": it delivers new entries, then those due for redelivery. It reports whether the group's limit of
// unacknowledged messages stopped it.
func readNew(gs *group.Set, g *group.Group, k *consumer.Consumer, c *proto.StreamReadGroup, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) (limited bool, err error) {
	t, now, at := g.Topic, gs.Store.Stamp.Cluster, gs.Store.CommandTime().Cluster
	g.Deployments.Admit(0)
	if g.Cleanup.Active() && c.Park {
		return false, nil
	}
	g.Deployments.AdmitNow(0)
	if c.NoAck {
		gs.Topics.ScheduleDrop(t)
	}
	if g.Paused() {
		count = 0
	}
	if c.Claim && count > 0 {
		if gs.Store.Level < feature.Level5 {
			err = readIdleLevel4(gs, g, k, c.ClaimIdle, count, read, room)
		} else {
			err = readIdle(gs, g, k, c.ClaimIdle, count, read, room)
			if read.Cut {
				return false, err
			}
		}
		if err != nil {
			return false, err
		}
	}
	first, err := gs.Topics.FirstID(t, now)
	if err != nil {
		return false, err
	}
	if done, full, err := readSkipped(gs, g, k, c, count, read, room); err != nil || done || full {
		return full, err
	}
	if g.Cursors.Next() < t.Next() {
		read.Entries = slices.Grow(read.Entries, int(min(count, t.Next()-g.Cursors.Next(), entriesPreallocMax)))
	}
	for looks, skips := group.SkipsMax, gs.Store.ScanLimit(); uint64(len(read.Entries)) < count && skips > 0; {
		b, i, err := g.AtCursor(now)
		if err != nil {
			return false, err
		}
		if b == nil {
			break
		}
		off, id := b.Base+uint64(i), b.StreamOf(i)
		if n := g.Cursors.Skips(b, i); n > 0 { // skip messages of an excluded deployment
			g.Stream.PassUnread(b, i+n)
			looks--
			if looks == 0 {
				break
			}
			continue
		}
		if !proto.Less(g.Cursors.LastID(), id) {
			g.Losses.Skip(b, i, now)
			g.Advance(off + 1) // the group's position was set beyond this ID
			continue
		}
		var l *life.Message
		if g.Unacked.Ahead() > 0 {
			l = g.Unacked.Find(off)
		}
		if l == nil && g.Held(b, i) > at {
			break
		}
		passed := l != nil && l.SkippedByRead(at)
		if !passed {
			if l == nil && !c.NoAck && !g.Leases.HasRoom() {
				limited = true
				break
			}
			if !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty) {
				read.Cut = true
				return false, nil
			}
		}
		if err := g.Stream.PassRead(b, i, first); err != nil {
			return false, err
		}
		if passed {
			skips--
			continue
		}
		if l != nil {
			l = g.Unacked.Find(off) // moving the cursor may have compacted the chunk
		}
		read.Entries = append(read.Entries, gs.Topics.StreamEntry(b, i))
		g.Stream.ReadNew(k, b, i, l, c.NoAck)
	}
	for skips := gs.Store.ScanLimit(); uint64(len(read.Entries)) < count; {
		off, l := g.Unacked.Retry()
		if l == nil || l.Due() > at {
			break
		}
		g.Observe(off, l)
		if !c.NoAck && !g.Leases.HasRoomForRetry() {
			return true, nil
		}
		if t.Removed(off) {
			g.Leases.Remove(off, l, proto.LostRemoved)
			skips--
			if skips == 0 && g.Rules().WorksInSteps {
				g.Stream.DropTrimmedRetries()
			}
			continue
		}
		b, i, err := gs.Topics.BlockAt(t, g.BlockHint(), off)
		if err != nil {
			return false, err
		}
		if !room.ChargeEntry(group.ReplySize(l, b, i), !room.NonEmpty) {
			read.Cut = true
			break
		}
		again := gs.Topics.StreamEntry(b, i)
		if c.Claim || c.ClaimIdle > 0 && gs.Store.Level >= feature.Level2 {
			again.Claimed, again.Idle, again.Count = true, idleTime(gs, l), uint64(l.Count())
		}
		read.Entries = append(read.Entries, again)
		g.Stream.ReadRetry(k, b, i, l, c.NoAck)
	}
	return limited, nil
}

// readIdle claims pending entries that have been idle for at least idle ms, the longest idle first.
func readIdle(gs *group.Set, g *group.Group, k *consumer.Consumer, idle int64, count uint64, read *proto.StreamRead,
	room *proto.ReplyBudget) error {
	for _, off := range g.Stream.Pending(gs.Store.Stamp.Cluster).LongestIdle(int(min(count, proto.AnswerEntriesMax+1)), idle) {
		gs.Pager.Trim()
		if cut, err := claimIdle(gs, g, k, off, read, room); cut || err != nil {
			return err
		}
	}
	return nil
}

// idleTime returns the idle time that XREADGROUP CLAIM reports for a pending entry.
func idleTime(gs *group.Set, l *life.Message) int64 {
	at := gs.Store.CommandTime()
	if gs.Store.Level >= feature.Level5 && l.Nacked(at.Cluster) {
		return at.Wall
	}
	return l.IdleAt(at.Cluster)
}

// readIdleLevel4 claims, in stream order, pending entries that have been idle for at least idle ms.
func readIdleLevel4(gs *group.Set, g *group.Group, k *consumer.Consumer, idle int64, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) error {
	var offs []uint64
	for c := range g.Unacked.ChunksIn(g.Topic.First(), order.Endless) {
		offs = g.Stream.Pending(gs.Store.Stamp.Cluster).AppendIdle(offs[:0], c, count, idle)
		for _, off := range offs {
			if cut, err := claimIdle(gs, g, k, off, read, room); cut || err != nil {
				return err
			}
		}
		count -= uint64(len(offs))
		if count == 0 {
			break
		}
	}
	return nil
}

// claimIdle transfers an idle pending entry to k. It reports whether the reply budget prevented that.
func claimIdle(gs *group.Set, g *group.Group, k *consumer.Consumer, off uint64, read *proto.StreamRead, room *proto.ReplyBudget) (cut bool, err error) {
	at, l := gs.Store.CommandTime().Cluster, g.Unacked.Find(off)
	if g.DeadLetters.Exhausted(l) {
		g.DeadLetters.GiveUp(off, l, proto.ParkMaxDeliveries)
		return false, nil
	}
	b, i, err := gs.Topics.BlockAt(g.Topic, nil, off)
	if err != nil {
		return false, err
	}
	if !room.ChargeEntry(group.ReplySize(l, b, i), !room.NonEmpty) {
		read.Cut = true
		return true, nil
	}
	s := gs.Topics.StreamEntry(b, i)
	s.Claimed, s.Idle, s.Count = true, idleTime(gs, l), uint64(l.Count())
	read.Entries = append(read.Entries, s)
	g.Stream.Claim(k, off, l, at, l.NextCount())
	return false, nil
}

// readHistory redelivers the consumer's own pending entries with IDs above read.From.
func readHistory(gs *group.Set, g *group.Group, k *consumer.Consumer, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) error {
	t, now := g.Topic, gs.Store.Stamp.Cluster
	from, ok := proto.StreamID.Next(read.From)
	if !ok || k.Pending() == 0 || count == 0 {
		return nil
	}
	var hint *block.Block
	var failed error
	left := k.Pending()
	g.Stream.Pending(now).Scan(from, k, 0).Each(func(off uint64, l *life.Message) bool {
		left--
		if t.Removed(off) {
			read.Entries = append(read.Entries, proto.StreamEntry{ID: l.StreamID(), Deleted: true})
			return left > 0 && uint64(len(read.Entries)) < count
		}
		b, i, err := gs.Topics.BlockAt(t, hint, off)
		if err != nil {
			failed = err
			return false
		}
		hint = b
		if !room.ChargeEntry(group.ReplySize(l, b, i), !room.NonEmpty) {
			read.Cut = true
			return false
		}
		read.Entries = append(read.Entries, gs.Topics.StreamEntry(b, i))
		g.Stream.ReadAgain(k, off, l)
		return left > 0 && uint64(len(read.Entries)) < count
	})
	return failed
}
