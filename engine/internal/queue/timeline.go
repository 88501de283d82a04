package queue

import (
	"cmp"
	"errors"
	"hash/crc32"
	"slices"
	"time"

	"tercet.dev/tercet/engine/internal/backlog"
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
)

// leaseAnswer reports a message's current lease epoch in Next, and in More whether the message was
// delivered more than most times. For an expired lease it fills in only Story.
func leaseAnswer(st *store.Store, g *group.Group, off uint64, most int, now int64) (a proto.Answer) {
	if l := g.Find(off); l != nil && l.State == group.Leased {
		if l.Deadline > now {
			a.Next, a.More = l.Epoch, int64(l.Count-l.Base) > int64(most)
		}
		a.Story = &proto.Story{VisibleAt: st.WallAt(now), Groups: []proto.GroupStory{{Group: g.Name, State: proto.StateLeased, Count: l.Count, LeasedAt: st.WallAt(l.Granted), LeasedUntil: st.WallAt(l.Deadline)}}}
	}
	return a
}

// matchesMetadata applies the conditions that need no payload: publish time and state.
func matchesMetadata(f *proto.MessageFilter, g *group.Group, b *block.Block, i uint32, now int64) bool {
	if at := b.PublishedWall(i); f.Since != 0 && at < f.Since || f.Until != 0 && at >= f.Until {
		return false
	}
	switch {
	case f.State == proto.StateAny:
		return true
	case g == nil:
		return f.State == proto.StateReady
	}
	state, _ := g.StateOf(b.Base+uint64(i), b.Dep(i), now)
	return state == f.State
}

// matchesContent applies the header condition, which needs the loaded message.
func matchesContent(f *proto.MessageFilter, d *proto.Delivery) bool {
	return f.Header == "" || slices.ContainsFunc(d.Headers, func(h proto.Header) bool {
		return h.Name == f.Header && (f.Value == "" || h.Value == f.Value)
	})
}

// parkedAnswer lists a group's parked messages. The caller loads their payloads.
func parkedAnswer(gs *group.Set, g *group.Group, q *proto.Query, limit int, now int64) (proto.Answer, []uint64, error) {
	var a proto.Answer
	var sizes []uint64
	offs, next, err := gs.SelectDeadLetters(g, &q.Parked, q.From, limit, now)
	if err != nil {
		return a, nil, err
	}
	for _, off := range offs {
		v, _ := g.View(off, g.Find(off), now)
		d, size, err := unackedDelivery(gs, g, off, &v)
		if err != nil {
			return a, nil, err
		}
		d.Count = v.Count
		a.Messages = append(a.Messages, d)
		a.Parked = append(a.Parked, proto.ParkedMessage{ParkedAt: gs.WallWhen(v.Deadline), Reason: v.Why, Error: g.LastError(off, &v)})
		sizes = append(sizes, size)
	}
	a.Next, a.More = next, next != 0
	return a, sizes, nil
}

// unackedDelivery returns the Delivery of a message in the unacknowledged set, and an estimate of its size.
func unackedDelivery(gs *group.Set, g *group.Group, off uint64, l *group.Lease) (proto.Delivery, uint64, error) {
	b, i, err := gs.Topics.BlockAt(g.Topic, nil, off)
	if err != nil {
		return proto.Delivery{}, 0, err
	}
	d := gs.RedeliveryIn(b, i, g, l)
	if l.Expiry != order.Never {
		d.ExpiresAt = gs.WallAt(l.Expiry)
	}
	d.Receipt.Epoch, d.LeaseUntil = 0, 0
	return d, b.SizeOf(i), nil
}

// timelineAnswer returns a message's timeline. The caller loads the payload. An expired message is
// still found if a group has parked it with a longer retention.
func timelineAnswer(sh *shard.Shard, t *topic.Topic, q *proto.Query, now int64) (proto.Answer, error) {
	var a proto.Answer
	id := q.ID.Original()
	b, i, err := sh.Topics.ByID(t, id)
	var off uint64
	var copied bool
	if b == nil && err == nil {
		off, copied, err = sh.Topics.CopyOf(t, id)
	}
	if copied = copied && err == nil && group.KeepsDeadLetter(t, off); copied {
		b, i, err = sh.Topics.BlockAt(t, nil, off)
	}
	over := b != nil && (copied || b.Expiry(i) <= now) // expired, except in groups that parked it with a longer retention
	if err != nil {
		return a, err
	}
	if b == nil {
		d, due, ok, err := sh.Delays.DelayedMessage(t, id, now)
		if err != nil || !ok {
			return a, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		a.Messages = []proto.Delivery{d}
		a.Story = &proto.Story{State: proto.StateDelayed, VisibleAt: sh.WallAt(due)}
		for _, name := range order.SortedKeys(group.Of(t).ByName) {
			a.Story.Groups = append(a.Story.Groups, proto.GroupStory{Group: name, State: proto.StateDelayed, NextAt: sh.WallAt(due)})
		}
		return a, nil
	}
	a.Messages = []proto.Delivery{sh.Groups.DeliveryAt(t, nil, b, i)}
	off = b.Base + uint64(i)
	a.Story = &proto.Story{State: proto.StateReady, VisibleAt: b.Wall}
	if copied && b.Refs != nil {
		a.Story.VisibleAt = 0 // the retained copy does not record this time
	}
	until := now
	for _, name := range order.SortedKeys(group.Of(t).ByName) {
		g := group.Of(t).ByName[name]
		state, l := g.StateOf(off, b.Dep(i), now)
		if over && (!l.Kept || l.Expiry <= now) {
			continue // expired in this group
		}
		until = max(until, l.Expiry)
		s := proto.GroupStory{Group: name, State: state, Count: l.Count, Error: g.LastError(off, &l)}
		if l.Count > 0 {
			s.LeasedAt = sh.WallWhen(l.Granted)
		}
		if l.State == group.Leased || l.State == group.Released {
			s.Consumer, s.By = g.Holder(l.Consumer), sh.Groups.Past.By(g.Inc, off, l.Epoch)
		}
		switch state {
		case proto.StateLeased:
			s.LeasedUntil = sh.WallAt(l.Deadline)
			s.NextAt = sh.WallAt(l.Due())
		case proto.StateWaiting:
			s.NextAt = sh.WallAt(l.Due())
		case proto.StateParked:
			s.ParkedAt, s.Reason = sh.WallWhen(l.Deadline), l.Why
		case proto.StateReady:
			if held := g.Held(b, i); l.Count == 0 && held > now {
				s.NextAt = sh.WallAt(held)
			}
		case proto.StateAcknowledged:
			if p := sh.Groups.Past.Slot(g.Inc, off); p.Group == g.Inc && p.Off == off && p.Until > 0 {
				s.By = sh.Groups.Past.By(g.Inc, off, p.Epoch)
				s.Count, s.Consumer, s.LeasedAt, s.LeasedUntil = p.Count, g.Holder(p.Consumer), sh.WallWhen(p.Granted), sh.WallWhen(p.Until)
			}
		case proto.StateAny, proto.StateDelayed:
		}
		a.Story.Groups = append(a.Story.Groups, s)
	}
	if over {
		if len(a.Story.Groups) == 0 {
			return proto.Answer{}, errs.Of(errs.MessageNotFound)
		}
		a.Messages[0].ExpiresAt = sh.WallAt(until)
	}
	return a, nil
}

// messageAnswer returns what a receive by ID (ReceiveID) would, without leasing the message.
func messageAnswer(sh *shard.Shard, t *topic.Topic, q *proto.Query, now int64) (a proto.Answer, sizes []uint64, err error) {
	refuse := func(code errs.Code, until int64) (proto.Answer, []uint64, error) {
		a := proto.Answer{Refusal: &proto.Result{Code: code}}
		if until > 0 {
			a.Refusal.RetryAfter = time.Duration(max(until-now, 1)) * time.Millisecond
		}
		return a, nil, nil
	}
	if q.ID.Kind == proto.KindDuplicate {
		live, err := sh.Delays.MessageExists(t, q.ID.Original(), now)
		if err != nil || !live {
			return a, nil, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		a.Refusal = &proto.Result{Code: errs.Duplicate, Original: q.ID.Original()}
		return a, nil, nil
	}
	other := func(dep uint64) bool { return q.Deployment != "" && dep != proto.Deployment(q.Deployment) }
	b, i, err := sh.Topics.ByID(t, q.ID)
	if err == nil && (b == nil || b.Expiry(i) <= now) {
		b, i, err = sh.Groups.ExpiredRouted(group.Of(t).ByName[q.Group], q.ID, now)
	}
	if err != nil {
		return a, nil, err
	}
	if b == nil {
		run, due, ok, err := sh.Delays.FindDelayed(t, q.ID)
		if err != nil || !ok || run.Expiry() <= now || other(run.Dep) {
			return a, nil, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		return refuse(errs.NotYetVisible, due)
	}
	off, g := b.Base+uint64(i), group.Of(t).ByName[q.Group]
	state, l := proto.StateReady, group.Lease{}
	if g != nil {
		state, l = g.StateOf(off, b.Dep(i), now)
	}
	count := l.Count + 1
	switch {
	case other(b.Dep(i)):
		return a, nil, errs.Of(errs.MessageNotFound)
	case state == proto.StateAcknowledged:
		return refuse(errs.AlreadyAcknowledged, 0)
	case state == proto.StateParked:
		return refuse(errs.Parked, 0)
	case state == proto.StateLeased && l.Routed:
		count = l.Count // taking over a routed lease continues the same delivery
	case t.Settings.Paused || g != nil && g.Paused():
		return refuse(errs.Paused, 0)
	case state == proto.StateLeased:
		return refuse(errs.LeasedElsewhere, l.Deadline)
	case state == proto.StateWaiting:
		return refuse(errs.NotYetVisible, l.Due())
	case g != nil && l.Count == 0 && g.Held(b, i) > now:
		return refuse(errs.NotYetVisible, g.Held(b, i))
	}
	d := sh.Groups.DeliveryAt(t, g, b, i)
	d.Count, d.Handoffs, d.LeaseUntil = count, l.Handoffs, sh.Stamp.Wall
	if l.Kept && l.Expiry != order.Never {
		d.ExpiresAt = sh.WallAt(l.Expiry)
	}
	a.Messages = []proto.Delivery{d}
	return a, nil, nil
}

// VerifyAnswer reads a message from this node's disk and returns its size and checksum. A large
// message is read one part at a time.
func VerifyAnswer(sh *shard.Shard, q *proto.Query) (proto.Answer, error) {
	story := *q
	story.Kind = proto.QueryStory
	a, _, err := Query(sh, &story)
	if err != nil {
		return proto.Answer{}, err
	}
	d := &a.Messages[0]
	proto.SourceOf(d).Disk = true
	s := &proto.Story{State: a.Story.State}
	if err = sh.Topics.LoadStored(a.Messages); err == nil {
		s.Bytes, s.CRC = int64(len(d.Body)), crc32.Checksum(d.Body, proto.Castagnoli)
		if d.Large != nil {
			s.Bytes, s.CRC, err = sh.Uploads.SumParts(d.Large)
		}
	}
	if c, damaged := errors.AsType[*store.CorruptError](err); damaged {
		sh.Config.Logger.Error("a message is damaged", "topic", q.Topic, "error", err)
		err = errs.New(errs.Internal, "damaged on this node's disk: %s; %s", c.Detail, c.Remedy)
	}
	if err != nil {
		return proto.Answer{}, err
	}
	return proto.Answer{Story: s}, nil
}

// countExpiring estimates how many of a group's undelivered messages will expire before it reaches them.
// rate is in messages per 1000 seconds. A message is reached once those before it have been
// consumed at that rate and the group's settings no longer delay it. A paused or idle group reaches
// none. The scan is bounded, and the result is extrapolated to the rest of the topic.
func countExpiring(gs *group.Set, g *group.Group, deployed string, rate uint64, now int64) (uint64, error) {
	t, dep := g.Topic, proto.Deployment(g.DeploymentOrDefault(deployed))
	next := func(off uint64) (b *block.Block, i uint32, err error) {
		if dep != 0 {
			b, i, _, err = gs.UnreadOf(g, dep, off, now)
			return b, i, err
		}
		if off < g.Next && g.Behind > 0 {
			if b, i, err = backlog.FirstSkipped(gs, g, off, now); b != nil || err != nil {
				return b, i, err
			}
		}
		return backlog.FirstUndelivered(gs.Topics, g, max(off, g.Next), now, false)
	}
	none := g.Paused() || rate == proto.DrainNone
	var count, rank, first, off uint64
	for looks := 2 * group.SkipsMax; looks > 0 && rank < 100*proto.BrowseScanMax; looks-- {
		b, i, err := next(off)
		if err != nil || b == nil {
			return count, err
		}
		if rank == 0 {
			first = b.Base + uint64(i)
		}
		for ; i < b.Count; i++ {
			x := b.Expiry(i)
			if x <= now || !g.WouldDeliver(dep, b, i) {
				continue
			}
			rank++
			reached := max(int64(rank*1_000_000/rate), g.Held(b, i)-now)
			if x != order.Never && (none || reached >= x-now) {
				count++
			}
		}
		off = b.End()
	}
	return count * (t.Next - first) / max(off-first, 1), nil
}
