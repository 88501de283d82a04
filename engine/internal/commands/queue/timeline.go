package queue

import (
	"cmp"
	"errors"
	"hash/crc32"
	"time"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

func findLease(sh *shard.Shard, r query.Lease, now int64) (res query.LeaseState, _ error) {
	t, g, err := findGroup(sh, r.Topic, r.Group)
	if t == nil {
		return res, err
	} else if g == nil {
		return res, nil
	}
	l := g.Unacked.Find(r.Offset)
	if l == nil {
		return res, nil
	}
	if v, there := g.At(now).View(r.Offset, l); there && v.State() == life.Unsettled {
		parked := proto.GroupTimeline{Group: g.Name, State: proto.StateParked, Count: v.Count(),
			LeasedAt: sh.Store.WallAt(v.DeliveredAt()), LeasedUntil: sh.Store.WallAt(now)}
		return query.LeaseState{Found: true, GroupTimeline: parked, Now: parked.LeasedUntil, Epoch: v.Epoch()}, nil
	}
	if l.HasLease() {
		if l.Deadline() > now {
			res.Epoch, res.Exhausted = l.Epoch(), int64(l.Used()) > int64(r.MaxDeliveries)
		}
		state := proto.StateLeased
		if l.Cancelled() {
			state = proto.StateCancelled
		}
		res.Found, res.Now = true, sh.Store.WallAt(now)
		res.GroupTimeline = proto.GroupTimeline{Group: g.Name, State: state, Count: l.Count(),
			LeasedAt: sh.Store.WallAt(l.DeliveredAt()), LeasedUntil: sh.Store.WallAt(l.Deadline())}
	}
	return res, nil
}

// timelineResult is a timeline, and its message without the payload.
type timelineResult struct {
	message  proto.Delivery
	timeline *proto.Timeline
}

// findTimeline returns a message's timeline. An expired message is still found if a group has dead-lettered it with a
// longer retention.
func findTimeline(sh *shard.Shard, r query.Timeline, now int64) (a timelineResult, _ error) {
	t, err := findTopic(sh, r.Topic)
	if err != nil {
		return a, err
	}
	id := r.ID.Original()
	b, i, err := sh.Topics.ByID(t, id)
	var off uint64
	var copied bool
	if b == nil && err == nil {
		off, copied, err = sh.Topics.CopyOf(t, id)
	}
	copied = copied && err == nil && group.Retains(t, off)
	if copied {
		b, i, err = sh.Topics.BlockAt(t, nil, off)
	}
	over := b != nil && (copied || b.Expiry(i) <= now) // the message's retention has ended, so it exists only in groups that hold it as a dead letter
	if err != nil {
		return a, err
	}
	if b == nil {
		d, due, ok, err := sh.Delays.DelayedMessage(t, id, now)
		if err == nil && !ok {
			a.timeline, err = sh.Delays.ReplacedTimeline(t, id, now)
		}
		if a.timeline != nil {
			return a, err
		}
		if err != nil || !ok {
			return a, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		a.message = d
		a.timeline = &proto.Timeline{State: proto.StateDelayed, VisibleAt: sh.Store.WallAt(due)}
		for _, name := range order.SortedKeys(group.Of(t).ByName) {
			s := proto.GroupTimeline{Group: name, State: proto.StateDelayed, NextAt: sh.Store.WallAt(due)}
			if group.Of(t).ByName[name].Delayed.Cancelled(id) {
				s = proto.GroupTimeline{Group: name, State: proto.StateCancelled}
			}
			a.timeline.Groups = append(a.timeline.Groups, s)
		}
		return a, nil
	}
	a.message = sh.Groups.DeliveryAt(t, nil, b, i)
	off = b.Base + uint64(i)
	a.timeline = &proto.Timeline{State: proto.StateReady, VisibleAt: b.Wall}
	if copied && b.Refs != nil {
		a.timeline.VisibleAt = 0 // a dead-letter copy does not record when it became visible
	}
	until := now
	for _, name := range order.SortedKeys(group.Of(t).ByName) {
		g := group.Of(t).ByName[name]
		state, l := g.At(now).StateIn(b, i)
		if over && (!l.Retained() || l.Expiry() <= now) {
			continue // the message has expired, and this group does not hold it as a dead letter
		}
		if l.Retained() && (over || l.State() != life.Finished) {
			until = max(until, l.Expiry())
		}
		s := proto.GroupTimeline{Group: name, State: state, Count: l.Count(), Error: g.Unacked.LastError(off, &l), FirstError: g.Unacked.FirstError(off, &l)}
		if l.Count() > 0 {
			s.LeasedAt = sh.Store.WallWhen(l.DeliveredAt())
		}
		if l.Pending() {
			s.Consumer, s.By = g.Consumers.NameOf(l.Consumer()), sh.Groups.Past.By(g.Inc, off, l.Epoch())
		}
		switch state {
		case proto.StateLeased:
			s.LeasedUntil = sh.Store.WallAt(l.Deadline())
			s.NextAt = sh.Store.WallAt(l.Due())
		case proto.StateWaiting:
			s.NextAt = sh.Store.WallAt(l.Due())
		case proto.StateParked:
			s.ParkedAt, s.Reason = sh.Store.WallWhen(l.Deadline()), l.Reason()
		case proto.StateReady:
			if held := g.Held(b, i); l.Count() == 0 && held > now {
				s.NextAt = sh.Store.WallAt(held)
			}
		case proto.StateAcknowledged, proto.StateLost, proto.StateFinished, proto.StateCancelled:
			if l.Cancelled() && l.Deadline() > now {
				s.LeasedUntil = sh.Store.WallAt(l.Deadline())
				break
			}
			_, s.Loss = g.Losses.Outcome(off, now)
			if p := sh.Groups.Past.Slot(g.Inc, off); p.Group == g.Inc && p.Off == off && p.Until > 0 {
				s.By = sh.Groups.Past.By(g.Inc, off, p.Epoch)
				s.Count, s.Consumer, s.LeasedAt, s.LeasedUntil = p.Count, g.Consumers.NameOf(p.Consumer), sh.Store.WallWhen(p.Granted), sh.Store.WallWhen(p.Until)
			}
		case proto.StateAny, proto.StateDelayed:
		}
		switch paused := g.KeySettings.PausedUntil(b.Key(i).ID()); {
		case state != proto.StateReady && state != proto.StateWaiting, paused <= now:
		case paused == order.Never:
			s.NextAt = 0
		default:
			s.NextAt = max(s.NextAt, sh.Store.WallAt(paused))
		}
		if sh.Store.Rules().ReportsActions {
			addAction(sh, &s, sh.Groups.Past.Action(g.Inc, off))
		}
		a.timeline.Groups = append(a.timeline.Groups, s)
	}
	if over && len(a.timeline.Groups) == 0 {
		return a, errs.Of(errs.MessageNotFound)
	}
	if until > now {
		a.message.ExpiresAt = sh.Store.WallAt(until)
	}
	return a, nil
}

// addAction adds a redrive, and what the group has forgotten since it finished with the message or redrove it.
func addAction(sh *shard.Shard, s *proto.GroupTimeline, a group.PastAction) {
	if a.RedrivenAt != 0 {
		s.RedrivenAt = sh.Store.WallWhen(a.RedrivenAt)
	}
	ended := s.State == proto.StateCancelled && a.Outcome == proto.Cancelled || s.Loss == proto.LostDropped && a.Outcome == proto.LostDropped
	if ended {
		s.EndedAt = sh.Store.WallWhen(a.EndedAt)
		if a.Count > 0 {
			s.Count, s.LeasedAt = a.Count, sh.Store.WallWhen(a.DeliveredAt)
		}
	}
	if s.Error == "" && (ended || a.RedrivenAt != 0 && (s.Count == a.Count || s.State == proto.StateAcknowledged)) {
		s.Error, s.FirstError = a.Error, a.FirstError
	}
}

// messageResult has the message, or the error result of a receive by ID.
type messageResult struct {
	message proto.Delivery
	refusal *proto.Result
}

// findMessage returns what a receive by ID (ReceiveID) would, without leasing the message.
func findMessage(sh *shard.Shard, r query.Message, now int64) (a messageResult, err error) {
	t := sh.Topics.ByName[r.Topic]
	if t == nil {
		return a, errs.Of(errs.MessageNotFound)
	}
	refuse := func(code errs.Code, until int64) (messageResult, error) {
		a.refusal = &proto.Result{Code: code}
		if until > 0 {
			a.refusal.RetryAfter = time.Duration(max(until-now, 1)) * time.Millisecond
		}
		return a, nil
	}
	if r.ID.Kind == proto.KindDuplicate {
		live, err := sh.Delays.MessageExists(t, r.ID.Original(), now)
		if err != nil || !live {
			return a, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		a.refusal = &proto.Result{Code: errs.Duplicate, Original: r.ID.Original()}
		return a, nil
	}
	other := func(dep uint64) bool { return r.Deployment != "" && dep != proto.Deployment(r.Deployment) }
	b, i, err := sh.Topics.ByID(t, r.ID)
	if err == nil && (b == nil || b.Expiry(i) <= now) {
		b, i, err = group.FindRouted(group.Of(t).ByName[r.Group], r.ID, now)
	}
	if err != nil {
		return a, err
	}
	if b == nil {
		run, due, ok, err := sh.Delays.FindDelayed(t, r.ID)
		if err != nil || !ok || run.Expiry() <= now || other(run.Dep) {
			return a, cmp.Or[error](err, errs.Of(errs.MessageNotFound))
		}
		return refuse(errs.NotYetVisible, due)
	}
	off, g := b.Base+uint64(i), group.Of(t).ByName[r.Group]
	state, l := proto.StateReady, life.Message{}
	if g != nil {
		state, l = g.At(now).StateOf(off, b.Dep(i))
	}
	count := l.Count() + 1
	switch {
	case other(b.Dep(i)):
		return a, errs.Of(errs.MessageNotFound)
	case state == proto.StateAcknowledged, state == proto.StateLost, state == proto.StateFinished, state == proto.StateCancelled:
		return refuse(errs.AlreadyAcknowledged, 0)
	case state == proto.StateParked:
		return refuse(errs.Parked, 0)
	case state == proto.StateLeased && l.Routed():
		count = l.Count() // a receive by ID takes this lease over as the same delivery, so the count does not rise
	case t.Settings.Paused || g != nil && (g.Paused() || g.KeySettings.PausedUntil(b.Key(i).ID()) > now):
		return refuse(errs.Paused, 0)
	case state == proto.StateLeased:
		return refuse(errs.LeasedElsewhere, l.Deadline())
	case state == proto.StateWaiting:
		return refuse(errs.NotYetVisible, l.Due())
	case g != nil && l.Count() == 0 && g.Held(b, i) > now:
		return refuse(errs.NotYetVisible, g.Held(b, i))
	}
	d := sh.Groups.DeliveryAt(t, g, b, i)
	d.Count, d.Handoffs, d.LeaseUntil = count, l.Handoffs(), sh.Store.Stamp.Wall
	if l.Retained() && l.Expiry() != order.Never {
		d.ExpiresAt = sh.Store.WallAt(l.Expiry())
	}
	a.message = d
	return a, nil
}

func findToVerify(sh *shard.Shard, r query.Verify, now int64) (timelineResult, error) {
	return findTimeline(sh, query.Timeline(r), now)
}

// verify reads a message from this node's disk, and returns its size and checksum. A large message is read one part at
// a time.
func verify(sh *shard.Shard, r query.Verify, found timelineResult) (query.Checksum, error) {
	s, one := query.Checksum{State: found.timeline.State}, []proto.Delivery{found.message}
	if s.State == proto.StateReplaced {
		return s, errs.Of(errs.MessageNotFound)
	}
	d := &one[0]
	proto.SourceOf(d).Disk = true
	err := sh.Topics.LoadStored(one)
	if err == nil {
		s.Bytes, s.CRC = int64(len(d.Body)), crc32.Checksum(d.Body, proto.Castagnoli)
		if d.Large != nil {
			s.Bytes, s.CRC, err = sh.Uploads.SumParts(d.Large)
		}
	}
	if c, damaged := errors.AsType[*store.CorruptError](err); damaged {
		sh.Store.Config.Logger.Error("a message is damaged", "topic", r.Topic, "error", err)
		err = errs.New(errs.Internal, "damaged on this node's disk: %s; %s", c.Detail, c.Remedy)
	}
	return s, err
}
