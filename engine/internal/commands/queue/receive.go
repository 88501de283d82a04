package queue

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/waiter"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Receive applies a Receive command, which leases the group's next deliverable messages. It creates the topic and the group unless the
// command requires them to exist.
func Receive(sh *shard.Shard, r *proto.Reader, res *proto.Result) error {
	var v proto.ReceiveView
	v.Parse(r)
	switch {
	case r.Err() != nil || v.Max < 1 || v.Visibility <= 0 || v.Ahead && !sh.Store.Rules().ReceivesAhead:
		res.Code = errs.BadRequest
		return nil
	}
	if v.Existing {
		if _, res.Code = sh.Groups.Find(string(v.Topic), string(v.Group)); res.Code != errs.OK {
			return nil
		}
	}
	seal, sealed := sh.Documents.Seal(v.Topic)
	if sealed && !hasGroup(sh.Topics.ByName[string(v.Topic)], v.Group) {
		res.Code = errs.Moved
		return nil
	}
	t, code := sh.EnsureTopic(v.Topic)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g, code := sh.Groups.Ensure(t, v.Group, v.Latest)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.RaiseVersion()
	g.Polls.NoteReceive(v.By)
	now := sh.Store.Stamp.Cluster
	g.Enter(proto.CmdReceive)
	var err error
	room := min(v.Max, g.Rates.Tokens(now))
	most := g.Concurrency(v.MaxConcurrency)
	if most > 0 {
		room = min(room, most-g.Unacked.Inflight())
	}
	allowsAhead := most == 0 && g.Leases.AllowsAhead()
	if g.Paused() || v.Ahead && !allowsAhead {
		room = 0
	}
	if len(v.Deployment) == 0 && g.Settings.Deployment != "" {
		v.Deployment = []byte(g.Settings.Deployment)
	}
	g.Deployments.Admit(sh.Topics.DeploymentOf(v.Deployment))
	if g.Cleanup.Active() {
		endEmpty(sh.Groups, g, &v, res, true)
		return nil
	}
	skips, mayDeliver := g.SkipBudget(), room > 0
	bytes := proto.ReplyBudget{Left: proto.AnswerBytes}
	if v.Max <= limits.ReceiveMessagesMax {
		bytes.Left = proto.SmallBatchBytesMax
	}
	ds := sh.Deliveries[:0]
	switch {
	case g.Keyed():
		if ds, err = keyed.Receive(sh.Groups, g, &v, ds, room, &bytes, &skips); err != nil {
			return err
		}
		room = len(ds)
	case len(v.Deployment) > 0:
		if ds, err = receiveDeployment(sh.Groups, g, &v, ds, room, &bytes, &skips, res); err != nil || res.Code != errs.OK {
			return err
		}
		room = len(ds)
	default:
		if ds, err = appendReturned(sh.Groups, g, &v, ds, room, &bytes, &skips, g.Unacked.Retry); err != nil {
			return err
		}
	}
	held := false
	var left backlog.SkippedIterator
	for g.Cursors.Behind() > 0 && !held && len(ds) < room && g.Leases.HasRoom() {
		b, i, err := left.Next(sh.Groups, g, now)
		if err != nil {
			return err
		}
		g.Deployments.AdvanceSkipped(b, i)
		if b == nil {
			break
		}
		held = g.Held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty)
		if !held {
			g.Deployments.PassSkipped(b, i)
			ds = g.Leases.DeliverNew(ds, b, i, v.Visibility)
		}
	}
	for !held && len(ds) < room && g.Leases.HasRoom() && skips.Received > 0 {
		b, i, err := g.AtCursor(now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.Base + uint64(i)
		if n := g.Cursors.Skips(b, i); n > 0 {
			g.PassMessages(b, i+n)
			skips.Runs--
			if skips.Runs == 0 {
				break
			}
			continue
		}
		known := g.Unacked.Ahead() > 0 && g.Unacked.Find(off) != nil
		if !proto.Less(g.Cursors.LastID(), b.StreamOf(i)) { // XGROUP SETID moved the group's position past this message
			g.Losses.Skip(b, i, now)
			g.Advance(off + 1)
			continue
		}
		if !known && (g.Held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty)) {
			break
		}
		g.PassMessages(b, i+1)
		if known {
			skips.Received--
			continue // already delivered by a receive by ID
		}
		ds = g.Leases.DeliverNew(ds, b, i, v.Visibility)
	}
	if ds, err = appendRetries(sh.Groups, g, &v, ds, room, &bytes, &skips, g.Unacked.Retry); err != nil {
		return err
	}
	sh.Deliveries = ds[:0]
	early := g.EndSkips(skips)
	g.Polls.RecheckIfAny() // the group's long polls must be rechecked when the new leases end
	if len(ds) > 0 {
		res.Deliveries, res.Revision = slices.Clone(ds), seal.Epoch
		if allowsAhead && len(ds) == v.Max && g.Cursors.Next() < g.Topic.Next() && !slices.ContainsFunc(ds, isRetry) {
			res.Count = proto.MoreAhead
		}
		g.Leases.FinishReceive(ds, v.By)
		sh.Store.DirtyBytes.Add(int64(48 * len(ds)))
		return nil
	}
	switch {
	case g.Paused():
	case most > 0 && g.Unacked.Inflight() >= most:
		res.Code, res.Inflight, res.Count = errs.ConcurrencyLimit, g.Unacked.Inflight(), int64(most)
	case !g.Leases.HasRoom():
		res.Code, res.Inflight = errs.UnsettledLimit, g.Unacked.Inflight()
	}
	if res.Code != errs.OK {
		at := g.Unacked.NextRoom()
		if !g.Rules().PagesChunks {
			at = g.Unacked.NextEvent()
		}
		if at != order.Never {
			res.RetryAfter = time.Duration(max(at-now, 0)) * time.Millisecond
		}
	}
	endEmpty(sh.Groups, g, &v, res, early && mayDeliver && res.Code == errs.OK)
	return nil
}

func isRetry(d proto.Delivery) bool { return d.Count > 1 }

// endEmpty ends a receive without messages. A long poll waits, and any other is to be repeated if it has stopped early.
func endEmpty(gs *group.Set, g *group.Group, v *proto.ReceiveView, res *proto.Result, early bool) {
	if v.Park {
		res.Parked = true
		waiter.Add(gs, g, string(v.Deployment))
	} else if early {
		res.Next = 1
	}
}

func hasGroup(t *topic.Topic, name []byte) bool {
	return t != nil && group.Of(t).ByName[string(name)] != nil
}

// receiveDeployment leases the messages of one deployment: new ones first, then retries.
func receiveDeployment(gs *group.Set, g *group.Group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget,
	skips *group.SkipBudget, res *proto.Result) ([]proto.Delivery, error) {
	now, dep := gs.Store.Stamp.Cluster, gs.Topics.DeploymentOf(v.Deployment)
	p, code, err := g.Deployments.Cursor(dep)
	if code != errs.OK || err != nil {
		res.Code = code
		return ds, err
	}
	nextRetry := func() (uint64, *life.Message) { return g.Unacked.RetryOf(dep) }
	if ds, err = appendReturned(gs, g, v, ds, room, bytes, skips, nextRetry); err != nil {
		return ds, err
	}
	for len(ds) < room && g.Leases.HasRoom() && skips.Received > 0 {
		b, i, after, err := g.Deployments.Unread(dep, 0, now)
		if err != nil {
			return ds, err
		}
		if b == nil {
			g.Deployments.Pass(dep, p, g.Topic.Next())
			break
		}
		off := b.Base + uint64(i)
		known, skipped := g.Unacked.Find(off) != nil, !proto.Less(after, b.StreamOf(i))
		if !known && !skipped && (g.Held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty)) {
			break
		}
		if skipped {
			g.Losses.Skip(b, i, now)
		}
		g.Deployments.Pass(dep, p, off+1)
		if known || skipped {
			skips.Received--
			continue
		}
		ds = g.Leases.DeliverNew(ds, b, i, v.Visibility)
	}
	if g.Rules().FollowsOtherCursors {
		if err := backlog.FollowDeploymentCursors(g, now); err != nil {
			return ds, err
		}
	}
	return appendRetries(gs, g, v, ds, room, bytes, skips, nextRetry)
}

// appendReturned is appendRetries for the messages that workers have returned, which next returns first.
func appendReturned(gs *group.Set, g *group.Group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget,
	skips *group.SkipBudget, next func() (uint64, *life.Message)) ([]proto.Delivery, error) {
	if !g.Rules().ReceivesAhead {
		return ds, nil
	}
	return appendRetries(gs, g, v, ds, room, bytes, skips, func() (uint64, *life.Message) {
		if off, l := next(); l != nil && l.Returned() {
			return off, l
		}
		return 0, nil
	})
}

// appendRetries appends redeliveries to ds, in the order that next returns them.
func appendRetries(gs *group.Set, g *group.Group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget,
	skips *group.SkipBudget, next func() (uint64, *life.Message)) ([]proto.Delivery, error) {
	for oneLast, fits, b := false, true, g.BlockHint(); fits && skips.Removed > 0 && len(ds) < room && g.Leases.HasRoomForRetry(); {
		off, l := next()
		if l == nil || v.Ahead && !l.Returned() {
			break
		}
		if g.Topic.Removed(off) {
			g.Leases.Remove(off, l, proto.LostRemoved)
			skips.Removed--
			continue
		}
		var err error
		if b, _, err = gs.Topics.BlockAt(g.Topic, b, off); err != nil {
			return ds, err
		}
		ds, fits = g.Leases.DeliverAgain(ds, v, b, off, l, bytes, &oneLast)
	}
	return ds, nil
}

// ReceiveID applies a ReceiveID command.
func ReceiveID(sh *shard.Shard, r *proto.Reader, res *proto.Result) error {
	var v proto.ReceiveIDView
	v.Parse(r)
	switch {
	case r.Err() != nil || v.Visibility <= 0:
		res.Code = errs.BadRequest
		return nil
	}
	err := receiveMessage(sh, &v, res)
	if seal, _ := sh.Documents.Seal(v.Topic); len(res.Deliveries) > 0 {
		res.Revision = seal.Epoch
	}
	return err
}

// Hold leases a message that has just been published to its sender.
func Hold(sh *shard.Shard, v *proto.ReceiveIDView, res *proto.Result) error {
	err := receiveMessage(sh, v, res)
	if res.Next != 0 { // the publish cannot be repeated, so the group delivers the message after its cleanup
		res.Code = errs.Paused
	}
	if len(res.Deliveries) > 0 {
		r := res.Deliveries[0].Receipt
		group.Of(sh.Topics.ByInc[r.Topic]).ByInc[r.Group].Leases.ExemptHold(r.Offset)
	}
	return err
}

// receiveMessage leases one message by its ID.
func receiveMessage(sh *shard.Shard, v *proto.ReceiveIDView, res *proto.Result) error {
	now := sh.Store.Stamp.Cluster
	res.Code = errs.MessageNotFound
	t := sh.Topics.ByName[string(v.Topic)]
	if t == nil {
		return nil
	}
	if v.ID.Kind == proto.KindDuplicate {
		live, err := sh.Delays.MessageExists(t, v.ID.Original(), now)
		if live {
			res.Code, res.Original = errs.Duplicate, v.ID.Original()
		}
		return err
	}
	b, i, err := sh.Topics.ByID(t, v.ID)
	if err == nil && (b == nil || b.Expiry(i) <= now) {
		b, i, err = group.FindRouted(group.Of(t).ByName[string(v.Group)], v.ID, now)
	}
	if err != nil {
		return err
	}
	if b == nil {
		run, due, ok, err := sh.Delays.FindDelayed(t, v.ID)
		if ok && run.Expiry() > now && (len(v.Deployment) == 0 || run.Dep == sh.Topics.DeploymentOf(v.Deployment)) {
			res.Code, res.RetryAfter = errs.NotYetVisible, time.Duration(max(due-now, 1))*time.Millisecond
		}
		return err
	}
	if t.Removed(b.Base+uint64(i)) || len(v.Deployment) > 0 && b.Dep(i) != sh.Topics.DeploymentOf(v.Deployment) {
		return nil
	}
	if sh.Documents.Sealed(t.Name) && !hasGroup(t, v.Group) {
		res.Code = errs.Moved
		return nil
	}
	g, code := sh.Groups.Ensure(t, v.Group, false)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.RaiseVersion()
	g.Enter(proto.CmdReceiveID)
	g.Deployments.Admit(b.Dep(i))
	if g.Cleanup.Active() {
		res.Code, res.Next = errs.Overloaded, 1
		return nil
	}
	byKey := g.Keyed()
	if byKey {
		if err := keyed.Pass(sh.Groups, g); err != nil {
			return err
		}
	}
	admitted := !byKey || keyed.Admits(sh.Groups, g, b, i)
	off := b.Base + uint64(i)
	l := g.Unacked.Find(off)
	wait := func(code errs.Code, until int64) {
		res.Code = code
		res.RetryAfter = time.Duration(until-now) * time.Millisecond
	}
	if l == nil && !byKey && g.Rules().FollowsOtherCursors && !g.Cursors.Passed(off, b.Dep(i)) && g.Unacked.Held() >= g.Leases.Limit() {
		if err := backlog.SkipDeliveredByID(g, b.Dep(i), now); err != nil {
			return err
		}
	}
	nextToken := max(g.Rates.NextToken(), g.Rates.NextKeyToken(b.Key(i).ID()))
	most := g.Concurrency(v.MaxConcurrency)
	switch {
	case l == nil && g.Cursors.Passed(off, b.Dep(i)), l != nil && (l.State() == life.Finished || l.Cancelled()):
		res.Code = errs.AlreadyAcknowledged
		return nil
	case l != nil && l.DeadLetter():
		res.Code = errs.Parked
		return nil
	case l != nil && l.Routed() && l.Deadline() > now:
		g.Leases.TakeOver(off, l, v.Visibility)
		res.Code = errs.OK
		res.Deliveries = []proto.Delivery{g.Leases.DeliveryIn(b, i, l)}
		sh.Groups.Past.RecordConsumer(res.Deliveries, v.By)
		g.Polls.RecheckIfAny()
		return nil
	case g.Paused(), g.KeySettings.PausedUntil(b.Key(i).ID()) > now:
		res.Code = errs.Paused
		return nil
	case l != nil && l.HasLease() && l.Deadline() > now:
		wait(errs.LeasedElsewhere, l.Deadline())
		return nil
	case l != nil && l.Coalesced() && l.Due() > now:
		res.Code = errs.Coalesced
		return nil
	case l != nil && l.Due() > now:
		wait(errs.NotYetVisible, l.Due())
		return nil
	case l == nil && g.Held(b, i) > now:
		wait(errs.NotYetVisible, g.Held(b, i))
		return nil
	case most > 0 && g.Unacked.Inflight() >= most:
		res.Code, res.Inflight, res.Count = errs.ConcurrencyLimit, g.Unacked.Inflight(), int64(most)
		return nil
	case !admitted:
		res.Code = errs.KeyBusy
		return nil
	case l == nil && !g.Leases.HasRoomByID(), !g.Leases.HasRoomForRetry():
		res.Code, res.Inflight = errs.UnsettledLimit, g.Unacked.Inflight()
		return nil
	case nextToken > now:
		wait(errs.DeliveryRateLimit, nextToken)
		return nil
	}
	l, res.Code = g.Leases.Start(b, i, l, v.Visibility)
	g.Polls.RecheckIfAny()
	sh.Store.DirtyBytes.Add(48)
	if res.Code != errs.OK {
		return nil
	}
	res.Deliveries = []proto.Delivery{g.Leases.DeliveryIn(b, i, l)}
	g.Leases.FinishReceive(res.Deliveries, v.By)
	g.Rates.TakeKey(b.Key(i).ID())
	return nil
}

// Settle applies a Settle command: it acknowledges, extends or releases the lease of each receipt, and returns a code for each.
func Settle(gs *group.Set, r *proto.Reader, res *proto.Result) error {
	var v proto.SettleView
	v.Parse(r)
	switch {
	case r.Failed || v.Count == 0 || len(v.Reason) > limits.ReasonBytesMax || v.Op < proto.Acknowledge || v.Op > proto.Return || v.Op == proto.TakeBack && gs.Store.Level < feature.Level2 ||
		v.Op > proto.TakeBack && gs.Store.Level < proto.KeyLevel || v.Op == proto.Postpone && gs.Store.Level < feature.Level4 ||
		v.Op == proto.Reject && gs.Store.Level < feature.Level9 || v.Op == proto.Snooze && gs.Store.Level < feature.Level10 ||
		v.Op == proto.Offer && !feature.RulesOf(gs.Store.Level).ProvesCulprits ||
		v.Op == proto.Interrupt && !feature.RulesOf(gs.Store.Level).ForgivesInterruptions ||
		v.Op == proto.Return && !gs.Store.Rules().ReceivesAhead ||
		v.Explained() && !gs.Store.Rules().DelaysHaveReasons:
		res.Code = errs.BadRequest
		return nil
	}
	at := *r
	for range v.Count {
		at.Receipt()
	}
	if at.Err() != nil {
		res.Code = errs.BadRequest
		return nil
	}
	var g *group.Group
	if t := gs.Topics.ByName[string(v.Topic)]; t != nil {
		g = group.Of(t).ByName[string(v.Group)]
	}
	res.Codes = make([]errs.Code, v.Count)
	overdue := g != nil && g.Overdue(gs.Store.Stamp.Cluster)
	if g != nil {
		g.RaiseVersion()
		if !overdue {
			g.Fold()
		}
	}
	for i := range res.Codes {
		rc := r.Receipt()
		if g == nil || rc.Shard != gs.Store.Config.Shard || rc.Topic != g.Topic.Inc || rc.Group != g.Inc {
			res.Codes[i] = errs.MessageNotFound
			continue
		}
		if overdue {
			g.Leases.FoldForSettle(rc.Offset, v.Reason)
		}
		code, err := settle(gs, g, rc, &v, res)
		if err != nil {
			return err
		}
		res.Codes[i] = code
	}
	gs.Store.DirtyBytes.Add(int64(24 * len(res.Codes)))
	if g != nil && g.Polls.Any() {
		g.Polls.Recheck()
	}
	return nil
}

func settle(gs *group.Set, g *group.Group, rc proto.Receipt, v *proto.SettleView, res *proto.Result) (errs.Code, error) {
	now := gs.Store.Stamp.Cluster
	if rc.Epoch == 0 {
		return errs.LeaseExpired, nil
	}
	l := g.Unacked.Find(rc.Offset)
	postpones := v.Op == proto.Postpone || v.Op == proto.Reject && v.Visibility > limits.VisibilityMax.Milliseconds()
	releases := v.Op == proto.Release || v.Op == proto.Reject || postpones || v.Op == proto.HandOff || v.Visibility == 0
	switch {
	case l == nil || l.State() == life.Finished, len(v.Deployment) > 0 && l.Dep() != gs.Topics.DeploymentOf(v.Deployment):
		return errs.MessageNotFound, nil
	case g.DeadLetters.ExpiredForConsumers(rc.Offset, l):
		return errs.MessageNotFound, nil
	case l.Epoch() != rc.Epoch:
		return errs.NotHolder, nil
	case l.State() == life.Unsettled:
		if v.Op == proto.Reject {
			res.Count++
		}
		if v.Op == proto.Snooze && g.Leases.SnoozeKey(rc.Offset, l, now+v.Visibility, v.WholeKey) {
			res.Count++
		}
		return g.DeadLetters.SettleLate(rc.Offset, l, v), nil
	case l.Released() || l.DeadLetter():
		return errs.NotInFlight, nil
	case l.Deadline() <= now:
		return errs.LeaseExpired, nil
	case l.Cancelled():
		return g.Leases.SettleCancelled(rc.Offset, l, v), nil
	case v.Op == proto.Offer:
		g.Leases.Offer(rc.Offset, l)
	case v.Op == proto.Return:
		g.Leases.Return(rc.Offset, l)
	case v.Op == proto.Interrupt:
		g.Leases.Interrupt(rc.Offset, l, now+v.Visibility, v.Reason)
	case v.Op == proto.Snooze:
		if covered := g.Leases.Snooze(rc.Offset, l, now+v.Visibility, v.Reason, v.WholeKey); covered {
			res.Count++
		}
	case v.Op == proto.HandOff && v.Visibility > 0 && g.Rules().HandOffHasDelay:
		g.Leases.HandOffUntil(rc.Offset, l, now+v.Visibility)
		res.Count++
	case v.Op == proto.HandOff && l.Handoffs() < limits.HandoffsMax:
		g.Leases.HandOff(rc.Offset, l, now)
		res.Count++
	case v.Op == proto.Acknowledge || v.Op == proto.AcknowledgeCoalesced:
		if coalesced := int64(l.Claims()) - 1; coalesced > int64(v.Coalesced) {
			res.Count = coalesced
			return errs.CoalescedPending, nil
		}
		g.Leases.Acknowledge(rc.Offset, l)
	case v.Op == proto.Route:
		g.Leases.Route(rc.Offset, l)
	case v.Op == proto.TakeBack && g.Rules().TakeBackHasDelay:
		g.Leases.TakeBack(rc.Offset, l, now+v.Visibility)
		if v.Visibility > 0 && g.Rules().TakeBackRefundsToken {
			g.Rates.Refund() // unreadable messages would otherwise use up the group's rate
		}
	case v.Op == proto.TakeBack:
		g.Leases.TakeBack(rc.Offset, l, now)
	case v.Op == proto.Reject && g.DeadLetters.MayReject(rc.Offset, l):
		g.DeadLetters.Reject(rc.Offset, l, v.Reason)
		res.Count++
	case releases && (!postpones || now+v.Visibility < l.Expiry() || g.DeadLetters.Exhausted(l) || g.Topic.Removed(rc.Offset)):
		g.Leases.Fail(rc.Offset, l, now+v.Visibility, v.Reason)
	case releases, l.Expiry() != order.Never && now+v.Visibility > l.Expiry() && !g.Topic.Removed(rc.Offset):
		d, err := g.Leases.Delivery(rc.Offset, l)
		if err != nil {
			return errs.OK, err
		}
		res.ExpiresAt = d.ExpiresAt
		return errs.ExtendPastExpiry, nil
	default:
		g.Leases.Extend(rc.Offset, l, now+v.Visibility)
	}
	return errs.OK, nil
}

// ChangeDeadLetters applies a Parked command, which redrives or drops the dead letters that match a filter.
func ChangeDeadLetters(sh *shard.Shard, r *proto.Reader, res *proto.Result) error {
	c := r.ParkedCommand()
	if r.Err() != nil || c.Op != proto.Redrive && c.Op != proto.Drop || c.Max < 1 || len(c.Filter.IDs)+len(c.Filter.Streams) > limits.ParkedPerCommandMax ||
		c.Filter.Key != "" && !sh.Store.Rules().ManagesKeys {
		res.Code = errs.BadRequest
		return nil
	}
	g, code := sh.Groups.Find(c.Topic, c.Group)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.RaiseVersion()
	now, at := sh.Store.Stamp.Cluster, sh.Store.CommandTime().Cluster
	g.Enter(c.Kind())
	offs, next, err := g.At(now).DeadLetters(&c.Filter, c.From, min(c.Max, limits.ParkedPerCommandMax))
	if err != nil {
		return err
	}
	res.Count, res.Next = int64(len(offs)), next
	if c.DryRun {
		return nil
	}
	for _, off := range offs {
		if l := g.Unacked.Find(off); c.Op == proto.Redrive {
			g.DeadLetters.Redrive(off, l, at)
		} else {
			g.DeadLetters.Drop(off, l)
		}
	}
	sh.Store.DirtyBytes.Add(int64(24 * len(offs)))
	g.Polls.Recheck()
	return nil
}
