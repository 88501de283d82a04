package engine

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

func applyStreamReadGroup(sh *shardState, c *proto.StreamReadGroup, res *proto.Result) error {
	groups := make([]*group, len(c.Streams))
	for i := range c.Streams {
		t, code := sh.Keyspace.findStream(c.Streams[i].Key)
		if code == errs.WrongType {
			res.Code = code
			return nil
		}
		if t != nil {
			groups[i] = groupsOf(t).groups[c.Group]
		}
		if groups[i] == nil {
			res.Code, res.Count = errs.GroupNotFound, int64(i)
			return nil
		}
		if p := &c.Streams[i]; byKey(&groups[i].settings) && (p.New || p.ID == proto.StreamIDMax) {
			res.Code = errs.KeyedGroup
			return nil
		}
	}
	room, usedUp := sh.ReplyBudget()
	if usedUp {
		res.Code = errs.ReplyTooLarge
		return nil
	}
	// Check that every group accepts the consumer before delivering anything.
	consumers := make([]*consumer, len(groups))
	for _, g := range groups {
		if g.raiseVersion(); !admitsConsumer(sh.Groups, g, c.Consumer) {
			res.Code = errs.TooManyConsumers
			return nil
		}
	}
	for i, g := range groups {
		k, code := consumerFor(sh.Groups, g, c.Consumer)
		if code != errs.OK {
			res.Code = code
			return nil
		}
		consumers[i] = k
	}
	if size := int64(min(c.Size, proto.AnswerBytes)); size > 0 && size < room.Left {
		aside := room.Left - size
		room.Left = size
		defer func() { room.Left += aside }()
	}
	total := c.Total
	if total == 0 {
		total = math.MaxUint64
	}
	out := &proto.StreamResult{}
	full, cut := false, false
	for i := range c.Streams {
		p, g, k := &c.Streams[i], groups[i], consumers[i]
		sh.Groups.fold(g)
		sh.Groups.audit(g).catchUp()
		read := proto.StreamRead{Key: p.Key, From: p.ID}
		count := total
		if c.Count > 0 {
			count = min(count, c.Count)
		}
		var err error
		fresh := p.New || p.ID == proto.StreamIDMax
		if fresh {
			proto.MarkNew(&read)
			var limited bool
			limited, err = readNew(sh.Groups, g, k, c, count, &read, room)
			full = full || limited
		} else {
			err = readHistory(sh.Topics, g, k, count, &read, room)
		}
		if err != nil {
			return err
		}
		cut = cut || read.Cut
		// An empty history reply means that nothing is pending, so omit it if the reply budget was
		// the cause.
		if len(read.Entries) > 0 || !fresh && !read.Cut {
			out.Reads = append(out.Reads, read)
		}
		total -= uint64(len(read.Entries))
		if g.parked {
			sh.Groups.recheckWaiters(g)
		}
	}
	if len(out.Reads) > 0 {
		res.Stream = out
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
			addWaiter(sh.Groups, g, "")
		}
	}
	return nil
}

// pendingDeadline returns when an entry delivered now becomes due for redelivery: never, unless the
// group has a visibility timeout.
func (g *group) pendingDeadline(now int64) int64 {
	if v := g.settings.Visibility.Milliseconds(); v > 0 {
		return now + v
	}
	return order.Never
}

// readSkipped delivers messages that the group's cursor skipped while their deployment was excluded.
// done means that the read must stop, and full that the group is at its limit of unacknowledged
// messages.
func readSkipped(gs *groupState, g *group, k *consumer, c *proto.StreamReadGroup, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) (done, full bool, err error) {
	var left leftBehind
	for now, at := gs.Stamp.Cluster, gs.CommandTime().Cluster; g.behind > 0 && uint64(len(read.Entries)) < count; {
		b, i, err := left.next(gs, g, now)
		if err != nil {
			return false, false, err
		}
		if g.passBehind(b, i); b == nil {
			break
		}
		off, dep := b.Base+uint64(i), b.Dep(i)
		switch {
		case g.held(b, i) > at:
			return true, false, nil
		case !c.NoAck && !gs.hasRoom(g):
			return false, true, nil
		case !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty):
			read.Cut = true
			return true, false, nil
		}
		g.pass(dep, g.parts[dep], off+1)
		g.received(off)
		g.entriesRead = -1
		read.Entries = append(read.Entries, gs.Topics.StreamEntry(b, i))
		if c.NoAck {
			continue
		}
		g.take(off, g.put(off, dep, b.StreamOf(i), b.Expiry(i)), k, at, g.pendingDeadline(at), 1)
		g.ages.note(now, gs.Stamp.Wall-b.PublishedWall(i))
		g.delivered++
		k.gotSome(g, gs.Stamp.Wall)
		gs.DirtyBytes.Add(48)
	}
	return false, false, nil
}

// entriesAheadMax limits how many entries a read preallocates.
const entriesAheadMax = 256

// readNew implements XREADGROUP ">": it delivers new entries, then those due for redelivery. It
// reports whether the group's limit of unacknowledged messages stopped it.
func readNew(gs *groupState, g *group, k *consumer, c *proto.StreamReadGroup, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) (limited bool, err error) {
	t, now, at := g.topic, gs.Stamp.Cluster, gs.CommandTime().Cluster
	if c.NoAck {
		gs.Topics.ScheduleDrop(t)
	}
	if g.paused() {
		count = 0
	}
	if c.Claim && count > 0 {
		if err := readIdle(gs.Topics, g, k, c.ClaimIdle, count, read, room); err != nil {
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
	if g.next < t.Next {
		read.Entries = slices.Grow(read.Entries, int(min(count, t.Next-g.next, entriesAheadMax)))
	}
	for looks, skips := looksMax, gs.ScanLimit(); uint64(len(read.Entries)) < count && skips > 0; {
		b, i, err := atCursor(gs.Topics, g, now)
		if err != nil {
			return false, err
		}
		if b == nil {
			break
		}
		off, id := b.Base+uint64(i), b.StreamOf(i)
		if n := g.skips(b, i); n > 0 { // skip messages of an excluded deployment
			g.advance(off + uint64(n))
			g.pos = b.StreamOf(i + n - 1)
			g.entriesRead = -1
			if looks--; looks == 0 {
				break
			}
			continue
		}
		if !proto.Less(g.pos, id) {
			g.skip(b, i, now)
			g.advance(off + 1) // the group's position was set beyond this ID
			continue
		}
		var l *lease
		if g.ahead > 0 {
			l = g.find(off)
		}
		if l == nil && g.held(b, i) > at {
			break
		}
		passed := l != nil && l.passedOver(at)
		if !passed {
			if l == nil && !c.NoAck && !gs.hasRoom(g) {
				limited = true
				break
			}
			if !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty) {
				read.Cut = true
				return false, nil
			}
		}
		if err := gs.countRead(g, id, first); err != nil {
			return false, err
		}
		g.pos = id
		g.advance(off + 1)
		if passed {
			skips--
			continue
		}
		if l != nil {
			l = g.find(off) // advance may have compacted the chunk, which invalidates l
		} else {
			g.received(off)
		}
		read.Entries = append(read.Entries, gs.Topics.StreamEntry(b, i))
		if c.NoAck {
			continue
		}
		if l == nil {
			l = g.put(off, b.Dep(i), id, b.Expiry(i))
		}
		g.take(off, l, k, at, g.pendingDeadline(at), 1)
		g.ages.note(now, gs.Stamp.Wall-b.PublishedWall(i))
		g.delivered++
		k.gotSome(g, gs.Stamp.Wall)
		gs.DirtyBytes.Add(48)
	}
	for uint64(len(read.Entries)) < count {
		off, l := g.retry()
		if l == nil || l.due() > at {
			break
		}
		g.observe(l)
		if !c.NoAck && !gs.hasRoomForRetry(g) {
			return true, nil
		}
		if t.Removed(off) {
			g.forfeit(off, l, proto.LostRemoved)
			continue
		}
		b, i, err := gs.Topics.BlockAt(t, g.cur, off)
		if err != nil {
			return false, err
		}
		if !room.ChargeEntry(l.sizeIn(b, i), !room.NonEmpty) {
			read.Cut = true
			break
		}
		g.ready.Pop()
		again := gs.Topics.StreamEntry(b, i)
		if c.Claim || c.ClaimIdle > 0 && gs.Level >= feature.Level2 {
			again.Claimed, again.Idle, again.Count = true, l.idleAt(at), uint64(l.count)
		}
		read.Entries = append(read.Entries, again)
		if c.NoAck {
			g.remove(off, l)
			continue
		}
		g.take(off, l, k, at, g.pendingDeadline(at), min(l.count, math.MaxUint32-1)+1)
		g.ages.note(now, gs.Stamp.Wall-b.PublishedWall(i))
		g.delivered++
		g.redelivered++
		k.gotSome(g, gs.Stamp.Wall)
		gs.DirtyBytes.Add(48)
	}
	return limited, nil
}

// readIdle claims, in stream order, pending entries that have been idle for at least idle ms. The
// pending list may be long, so it skips chunks whose oldest delivery is too recent.
func readIdle(ts *topic.Set, g *group, k *consumer, idle int64, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) error {
	t, now, at := g.topic, ts.Stamp.Cluster, ts.CommandTime().Cluster
	var offs []uint64
	for c := range g.chunksIn(t.First, order.Endless) {
		if !c.mayPend(now) || c.oldest > 0 && now-c.oldest < idle {
			continue
		}
		offs = offs[:0]
		oldest := now
		g.scanChunk(c, 0, func(off uint64, l *lease) bool {
			if g.pends(l, now) && !t.Removed(off) {
				oldest = min(oldest, l.granted)
				if l.idleAt(at) >= idle && !l.heldByHTTP(at) {
					offs = append(offs, off)
				}
			}
			return uint64(len(offs)) < count
		})
		if len(offs) == 0 {
			c.oldest = oldest
			continue
		}
		for _, off := range offs {
			if cut, err := claimIdle(ts, g, k, off, read, room); cut || err != nil {
				return err
			}
		}
		if count -= uint64(len(offs)); count == 0 {
			break
		}
	}
	return nil
}

// claimIdle transfers an idle pending entry to k. It reports whether the reply budget prevented
// that.
func claimIdle(ts *topic.Set, g *group, k *consumer, off uint64, read *proto.StreamRead, room *proto.ReplyBudget) (cut bool, err error) {
	now, at, l := ts.Stamp.Cluster, ts.CommandTime().Cluster, g.find(off)
	if g.exhausted(l) {
		g.exhaust(off, l, now, proto.ParkMaxDeliveries)
		return false, nil
	}
	b, i, err := ts.BlockAt(g.topic, nil, off)
	if err != nil {
		return false, err
	}
	if !room.ChargeEntry(l.sizeIn(b, i), !room.NonEmpty) {
		read.Cut = true
		return true, nil
	}
	s := ts.StreamEntry(b, i)
	s.Claimed, s.Idle, s.Count = true, l.idleAt(at), uint64(l.count)
	read.Entries = append(read.Entries, s)
	g.take(off, l, k, at, g.pendingDeadline(at), min(l.count, math.MaxUint32-1)+1)
	k.gotSome(g, ts.Stamp.Wall)
	ts.DirtyBytes.Add(48)
	return false, nil
}

// readHistory redelivers the consumer's own pending entries with IDs above read.From.
func readHistory(ts *topic.Set, g *group, k *consumer, count uint64, read *proto.StreamRead, room *proto.ReplyBudget) error {
	t, now, at := g.topic, ts.Stamp.Cluster, ts.CommandTime().Cluster
	from, ok := proto.StreamID.Next(read.From)
	if !ok || k.pending == 0 || count == 0 {
		return nil
	}
	var hint *block.Block
	var failed error
	left := k.pending
	g.eachFrom(from, k, now, func(off uint64, l *lease) bool {
		left--
		if t.Removed(off) {
			read.Entries = append(read.Entries, proto.StreamEntry{ID: l.stream, Deleted: true})
			return left > 0 && uint64(len(read.Entries)) < count
		}
		b, i, err := ts.BlockAt(t, hint, off)
		if err != nil {
			failed = err
			return false
		}
		hint = b
		if !room.ChargeEntry(l.sizeIn(b, i), !room.NonEmpty) {
			read.Cut = true
			return false
		}
		read.Entries = append(read.Entries, ts.StreamEntry(b, i))
		g.take(off, l, k, at, g.pendingDeadline(at), min(l.count, math.MaxUint32-1)+1)
		ts.DirtyBytes.Add(48)
		return left > 0 && uint64(len(read.Entries)) < count
	})
	return failed
}
