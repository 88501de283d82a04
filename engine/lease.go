package engine

import (
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

func applyReceive(sh *shardState, r *proto.Reader, res *proto.Result) error {
	var v proto.ReceiveView
	v.Parse(r)
	switch {
	case r.Err() != nil || v.Max < 1 || v.Visibility <= 0:
		res.Code = errs.BadRequest
		return nil
	}
	if v.Existing {
		if _, res.Code = sh.Groups.find(string(v.Topic), string(v.Group)); res.Code != errs.OK {
			return nil
		}
	}
	t, code := sh.ensureTopic(v.Topic)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g, code := sh.Groups.ensure(t, v.Group, v.Latest)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.raiseVersion()
	now := sh.Stamp.Cluster
	g.fold(now, math.MaxInt)
	sh.Groups.audit(g).catchUp()
	var err error
	room := v.Max
	most := g.concurrency(v.MaxConcurrency)
	if most > 0 {
		room = min(room, most-g.inflight)
	}
	if g.paused() {
		room = 0
	}
	if len(v.Deployment) == 0 && g.settings.Deployment != "" {
		v.Deployment = []byte(g.settings.Deployment)
	}
	bytes := proto.ReplyBudget{Left: proto.AnswerBytes}
	if v.Max <= limits.ReceiveMessagesMax {
		bytes.Left = proto.SmallBatchBytesMax
	}
	ds := sh.Groups.scratch[:0]
	switch {
	case byKey(&g.settings):
		if ds, err = receiveKeyed(sh.Groups, g, &v, ds, room, &bytes); err != nil {
			return err
		}
		room = len(ds)
	case len(v.Deployment) > 0:
		if ds, err = receiveDeployment(sh.Groups, g, &v, ds, room, &bytes, now, res); err != nil || res.Code != errs.OK {
			return err
		}
		room = len(ds)
	}
	held := false
	var left leftBehind
	for g.behind > 0 && !held && len(ds) < room && sh.Groups.hasRoom(g) {
		b, i, err := left.next(sh.Groups, g, now)
		if err != nil {
			return err
		}
		if g.passBehind(b, i); b == nil {
			break
		}
		if held = g.held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty); !held {
			off, dep := b.Base+uint64(i), b.Dep(i)
			g.pass(dep, g.parts[dep], off+1)
			g.entriesRead = -1
			ds = sh.Groups.deliverNew(ds, g, b, i, v.Visibility)
		}
	}
	for looks, skips := looksMax, sh.ScanLimit(); !held && len(ds) < room && sh.Groups.hasRoom(g) && skips > 0; {
		b, i, err := atCursor(sh.Topics, g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.Base + uint64(i)
		if n := g.skips(b, i); n > 0 {
			g.advance(off + uint64(n))
			g.pos = b.StreamOf(i + n - 1)
			if looks--; looks == 0 {
				break
			}
			continue
		}
		known := g.ahead > 0 && g.find(off) != nil
		if !proto.Less(g.pos, b.StreamOf(i)) { // XGROUP SETID moved the group's position past this message
			g.skip(b, i, now)
			g.advance(off + 1)
			continue
		}
		if !known && (g.held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty)) {
			break
		}
		g.advance(off + 1)
		g.pos = b.StreamOf(i)
		if known {
			skips--
			continue // already delivered by a receive by ID
		}
		g.entriesRead = -1 // unknown, so XINFO estimates it: maintaining it would slow every receive
		ds = sh.Groups.deliverNew(ds, g, b, i, v.Visibility)
	}
	if ds, err = appendRetries(sh.Groups, g, &v, ds, room, &bytes, g.retry); err != nil {
		return err
	}
	sh.Groups.scratch = ds[:0]
	if g.parked {
		sh.Groups.recheckWaiters(g) // waiters need the deadlines of the new leases
	}
	if len(ds) > 0 {
		res.Deliveries = slices.Clone(ds)
		sh.Groups.past.given(ds, v.By)
		for i := range ds {
			g.ages.note(now, sh.Stamp.Wall-ds[i].PublishedAt)
		}
		sh.DirtyBytes.Add(int64(48 * len(ds)))
		return nil
	}
	switch {
	case g.paused():
	case most > 0 && g.inflight >= most:
		res.Code, res.Inflight, res.Count = errs.ConcurrencyLimit, g.inflight, int64(most)
	case !sh.Groups.hasRoom(g):
		res.Code, res.Inflight = errs.UnsettledLimit, g.inflight
	}
	if res.Code != errs.OK {
		at := g.nextRoom()
		if sh.Level < feature.Level3 {
			at = g.nextEvent()
		}
		if at != order.Never {
			res.RetryAfter = time.Duration(max(at-now, 0)) * time.Millisecond
		}
	}
	if v.Park {
		res.Parked = true
		addWaiter(sh.Groups, g, string(v.Deployment))
	}
	return nil
}

// receiveDeployment leases the messages of one deployment: new ones first, then retries.
func receiveDeployment(gs *groupState, g *group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget, now int64, res *proto.Result) ([]proto.Delivery, error) {
	dep := gs.Topics.DeploymentOf(v.Deployment)
	p, code, err := gs.partition(g, dep)
	if code != errs.OK || err != nil {
		res.Code = code
		return ds, err
	}
	for skips := gs.ScanLimit(); len(ds) < room && gs.hasRoom(g) && skips > 0; {
		b, i, after, err := gs.unreadOf(g, dep, 0, now)
		if err != nil {
			return ds, err
		}
		if b == nil {
			g.pass(dep, p, g.topic.Next)
			break
		}
		off := b.Base + uint64(i)
		known, skipped := g.find(off) != nil, !proto.Less(after, b.StreamOf(i))
		if !known && !skipped && (g.held(b, i) > now || !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty)) {
			break
		}
		if skipped {
			g.skip(b, i, now)
		}
		if g.pass(dep, p, off+1); known || skipped {
			skips--
			continue
		}
		g.entriesRead = -1
		ds = gs.deliverNew(ds, g, b, i, v.Visibility)
	}
	if gs.Level >= feature.Level2 {
		if err := followDeploymentCursors(gs.Topics, g, now); err != nil {
			return ds, err
		}
	}
	return appendRetries(gs, g, v, ds, room, bytes, func() (uint64, *lease) { return g.retryOf(dep) })
}

// atCursor returns the first live message at or after the group's cursor. If there is none, it moves the cursor to the end of the log.
func atCursor(ts *topic.Set, g *group, now int64) (*block.Block, uint32, error) {
	b, i, err := ts.FirstLive(g.topic, g.cur, g.next, now, true)
	if err != nil {
		return nil, 0, err
	}
	if g.cur = b; b == nil && g.next != g.topic.Next {
		g.advance(g.topic.Next)
	}
	return b, i, nil
}

// advanceIn moves the group's cursor past the first n messages of b. The stream position follows unless it is already further ahead.
func (g *group) advanceIn(b *block.Block, n uint32) {
	g.advance(b.Base + uint64(n))
	if id := b.StreamOf(n - 1); proto.Less(g.pos, id) {
		g.pos, g.entriesRead = id, -1
	}
}

// followDeploymentCursors moves the group's cursor past the messages that deployment cursors have passed, so that they no longer count as backlog.
func followDeploymentCursors(ts *topic.Set, g *group, now int64) error {
	for range looksMax {
		b, i, err := atCursor(ts, g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.Base + uint64(i)
		unread, _, _ := g.unread(b.Dep(i), off)
		if unread == off {
			break
		}
		g.advanceIn(b, uint32(min(unread-b.Base, uint64(b.DepEnd(i)))))
	}
	return nil
}

// deliverNew leases a message for the first time and appends it to ds. If another lease holds its concurrency key, the message is coalesced
// instead.
func (gs *groupState) deliverNew(ds []proto.Delivery, g *group, b *block.Block, i uint32, visibility int64) []proto.Delivery {
	off := b.Base + uint64(i)
	l := g.grantOf(off, b.Dep(i), b.StreamOf(i), b.Expiry(i), gs.Stamp.Cluster, visibility)
	if key := b.Key(i); key.Coalesces() && gs.claimKey(g, off, l, key.ID()) != errs.OK {
		return ds
	}
	return append(ds, gs.delivery(b, i, g, l))
}

// deliverAgain is deliverNew for a retry. It reports false, and does nothing, if the response cannot take the message.
//
// Consumers that handle a response one by one abandon the rest when one message fails, always at the same one. So a message on its last
// delivery comes first in a small response, which holds only one such message (oneLast). Push sends each message on its own.
func (gs *groupState) deliverAgain(ds []proto.Delivery, g *group, v *proto.ReceiveView, b *block.Block, off uint64, l *lease, bytes *proto.ReplyBudget, oneLast *bool) ([]proto.Delivery, bool) {
	i := uint32(off - b.Base)
	last := gs.Level >= feature.Level2 && !v.Existing && v.Max <= limits.ReceiveMessagesMax && g.lastDelivery(l)
	if last && *oneLast || !bytes.Charge(l.sizeIn(b, i), !bytes.NonEmpty) {
		return ds, false
	}
	g.grant(off, l, gs.Stamp.Cluster, v.Visibility)
	if key := b.Key(i); key.Coalesces() && gs.claimKey(g, off, l, key.ID()) != errs.OK {
		return ds, true
	}
	d := gs.redeliveryIn(b, i, g, l)
	if last {
		*oneLast = true
		return slices.Insert(ds, 0, d), true
	}
	return append(ds, d), true
}

// appendRetries appends redeliveries to ds, in the order that next returns them.
func appendRetries(gs *groupState, g *group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget, next func() (uint64, *lease)) ([]proto.Delivery, error) {
	for oneLast, fits := false, true; fits && len(ds) < room && gs.hasRoomForRetry(g); {
		off, l := next()
		if l == nil {
			break
		}
		if g.topic.Removed(off) {
			g.forfeit(off, l, proto.LostRemoved)
			continue
		}
		b, _, err := gs.Topics.BlockAt(g.topic, g.cur, off)
		if err != nil {
			return ds, err
		}
		ds, fits = gs.deliverAgain(ds, g, v, b, off, l, bytes, &oneLast)
	}
	return ds, nil
}

// hasRoom reports whether the group's limits allow the next new message in log order.
//
// At level 2, messages acknowledged ahead of the cursor count against the limit until the cursor passes them. A set
// filled with those would block the group forever, so a few extra deliveries are allowed.
func (gs *groupState) hasRoom(g *group) bool {
	return gs.hasRoomByID(g) || gs.Level == feature.Level2 && g.parkedCount < limits.ParkedPerGroupMax &&
		g.unsettled()-g.settled < min(gs.crowd.always, gs.groupLimit(g))
}

// hasRoomByID reports whether the group's limits allow the first delivery of a message by ID.
func (gs *groupState) hasRoomByID(g *group) bool {
	return g.counted() < gs.unsettledLimit(g) && (gs.Level >= feature.Level3 || g.parkedCount < limits.ParkedPerGroupMax)
}

// hasRoomForRetry reports whether the group's limits allow a redelivery. Below level 3 they always do, because the message already counts
// against them.
func (gs *groupState) hasRoomForRetry(g *group) bool {
	return gs.Level < feature.Level3 || gs.hasRoom(g)
}

// hasRoomAt is room for queries. They cannot remove expired leases, so it discounts those that have expired by now.
func (gs *groupState) hasRoomAt(g *group, now int64) bool {
	return gs.hasRoom(g) || gs.Level >= feature.Level3 && g.inflightAt(now) < gs.unsettledLimit(g)
}

// skipDeliveredByID moves the cursors past messages that were delivered by ID. Otherwise a group that is only read by ID would keep every
// acknowledged entry and eventually fill up. It stops at entries pending for a Valkey consumer, because XREADGROUP redelivers those.
//
// dep is the deployment of the requested message. Its cursor also advances, even past undelivered messages of other deployments.
func skipDeliveredByID(gs *groupState, g *group, dep uint64, now int64) error {
	given := func(b *block.Block, i uint32) bool {
		l := g.find(b.Base + uint64(i))
		return l != nil && l.consumer == 0
	}
	for range looksMax {
		b, i, err := atCursor(gs.Topics, g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		n := g.skips(b, i)
		if n == 0 {
			if !given(b, i) {
				g.advance(b.Base + uint64(i)) // skip only the removed messages before it
				break
			}
			n = 1
		}
		g.advanceIn(b, i+n)
	}
	var own *partition
	if g.settled > 0 && dep != 0 && g.unsettled() >= gs.unsettledLimit(g) {
		var err error
		if own, _, err = gs.partition(g, dep); err != nil { // own is nil if the group has too many deployments
			return err
		}
	}
	looks := looksMax
	// Moving deployment cursors frees entries only if some are acknowledged ahead of the cursor.
	for _, dep := range order.SortedWhere(g.parts, func(p *partition) bool { return g.settled > 0 && (p == own || len(p.open) > 0) }) {
		for p := g.parts[dep]; (p == own || len(p.open) > 0) && looks > 0; looks-- {
			b, i, err := gs.passGone(g, dep, p)
			if err != nil {
				return err
			}
			if b == nil || !given(b, i) {
				break
			}
			g.pass(dep, p, b.Base+uint64(i)+1)
		}
	}
	if g.parked {
		gs.recheckWaiters(g)
	}
	return nil
}

func (gs *groupState) delivery(b *block.Block, i uint32, g *group, l *lease) proto.Delivery {
	off := b.Base + uint64(i)
	return proto.Delivery{
		ID:      b.ID(gs.Config.Shard, i),
		Receipt: proto.Receipt{Shard: gs.Config.Shard, Topic: g.topic.Inc, Group: g.inc, Offset: off, Epoch: l.epoch},
		Stream:  b.StreamOf(i), Count: l.count,
		PublishedAt: b.PublishedWall(i), ExpiresAt: b.WallExpiry(i), LeaseUntil: gs.Stamp.Wall + l.deadline - l.granted,
	}
}

func applyReceiveID(sh *shardState, r *proto.Reader, res *proto.Result) error {
	var v proto.ReceiveIDView
	v.Parse(r)
	switch {
	case r.Err() != nil || v.Visibility <= 0:
		res.Code = errs.BadRequest
		return nil
	}
	return receiveID(sh, &v, res)
}

func receiveID(sh *shardState, v *proto.ReceiveIDView, res *proto.Result) error {
	now := sh.Stamp.Cluster
	res.Code = errs.MessageNotFound
	t := sh.Topics.ByName[string(v.Topic)]
	if t == nil {
		return nil
	}
	if v.ID.Kind == proto.KindDuplicate {
		live, err := sh.Delays.messageExists(t, v.ID.Original(), now)
		if live {
			res.Code, res.Original = errs.Duplicate, v.ID.Original()
		}
		return err
	}
	b, i, err := sh.Topics.ByID(t, v.ID)
	if err == nil && (b == nil || b.Expiry(i) <= now) {
		b, i, err = sh.Groups.expiredRouted(groupsOf(t).groups[string(v.Group)], v.ID, now)
	}
	if err != nil {
		return err
	}
	if b == nil {
		run, due, ok, err := sh.Delays.findDelayed(t, v.ID)
		if ok && run.Expiry() > now && (len(v.Deployment) == 0 || run.Dep == sh.Topics.DeploymentOf(v.Deployment)) {
			res.Code, res.RetryAfter = errs.NotYetVisible, time.Duration(max(due-now, 1))*time.Millisecond
		}
		return err
	}
	if t.Removed(b.Base+uint64(i)) || len(v.Deployment) > 0 && b.Dep(i) != sh.Topics.DeploymentOf(v.Deployment) {
		return nil
	}
	g, code := sh.Groups.ensure(t, v.Group, false)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.raiseVersion()
	g.fold(now, math.MaxInt)
	sh.Groups.audit(g).catchUp()
	keyed := byKey(&g.settings)
	if keyed {
		if err := passKeyed(sh.Groups, g); err != nil {
			return err
		}
	}
	admitted := !keyed || admits(sh.Groups, g, b, i)
	off := b.Base + uint64(i)
	l := g.find(off)
	wait := func(code errs.Code, until int64) {
		res.Code = code
		res.RetryAfter = time.Duration(until-now) * time.Millisecond
	}
	if l == nil && !keyed && sh.Level >= feature.Level2 && !g.passed(off, b.Dep(i)) && g.unsettled() >= sh.Groups.unsettledLimit(g) {
		if err := skipDeliveredByID(sh.Groups, g, b.Dep(i), now); err != nil {
			return err
		}
	}
	most := g.concurrency(v.MaxConcurrency)
	switch {
	case l == nil && g.passed(off, b.Dep(i)), l != nil && l.state == settledAhead:
		res.Code = errs.AlreadyAcknowledged
		return nil
	case l != nil && l.state == parked:
		res.Code = errs.Parked
		return nil
	case l != nil && l.state == leased && l.routed && l.deadline > now:
		g.takeOver(off, l, now, v.Visibility)
		res.Code = errs.OK
		res.Deliveries = []proto.Delivery{sh.Groups.redeliveryIn(b, i, g, l)}
		sh.Groups.past.given(res.Deliveries, v.By)
		if g.parked {
			sh.Groups.recheckWaiters(g)
		}
		return nil
	case g.paused():
		res.Code = errs.Paused
		return nil
	case l != nil && l.state == leased && l.deadline > now:
		wait(errs.LeasedElsewhere, l.deadline)
		return nil
	case l != nil && l.coalesced && l.due() > now:
		res.Code = errs.Coalesced
		return nil
	case l != nil && l.due() > now:
		wait(errs.NotYetVisible, l.due())
		return nil
	case l == nil && g.held(b, i) > now:
		wait(errs.NotYetVisible, g.held(b, i))
		return nil
	case most > 0 && g.inflight >= most:
		res.Code, res.Inflight, res.Count = errs.ConcurrencyLimit, g.inflight, int64(most)
		return nil
	case !admitted:
		res.Code = errs.KeyBusy
		return nil
	case l == nil && !sh.Groups.hasRoomByID(g), !sh.Groups.hasRoomForRetry(g):
		res.Code, res.Inflight = errs.UnsettledLimit, g.inflight
		return nil
	case l == nil:
		l = g.grantOf(off, b.Dep(i), b.StreamOf(i), b.Expiry(i), now, v.Visibility)
	default:
		g.grant(off, l, now, v.Visibility)
	}
	if g.parked {
		sh.Groups.recheckWaiters(g)
	}
	sh.DirtyBytes.Add(48)
	if key := b.Key(i); key.Coalesces() {
		if res.Code = sh.Groups.claimKey(g, off, l, key.ID()); res.Code != errs.OK {
			return nil
		}
	}
	res.Code = errs.OK
	res.Deliveries = []proto.Delivery{sh.Groups.redeliveryIn(b, i, g, l)}
	sh.Groups.past.given(res.Deliveries, v.By)
	g.ages.note(now, sh.Stamp.Wall-b.PublishedWall(i))
	return nil
}

func applySettle(gs *groupState, r *proto.Reader, res *proto.Result) error {
	var v proto.SettleView
	v.Parse(r)
	switch {
	case r.Failed || v.Count == 0 || len(v.Reason) > limits.ReasonBytesMax || v.Op < proto.Acknowledge || v.Op > proto.HandOff || v.Op == proto.TakeBack && gs.Level < feature.Level2 ||
		v.Op > proto.TakeBack && gs.Level < proto.KeyLevel:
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
	var g *group
	if t := gs.Topics.ByName[string(v.Topic)]; t != nil {
		g = groupsOf(t).groups[string(v.Group)]
	}
	res.Codes = make([]errs.Code, v.Count)
	if g != nil {
		g.raiseVersion()
		g.fold(gs.Stamp.Cluster, math.MaxInt)
	}
	for i := range res.Codes {
		rc := r.Receipt()
		if g == nil || rc.Shard != gs.Config.Shard || rc.Topic != g.topic.Inc || rc.Group != g.inc {
			res.Codes[i] = errs.MessageNotFound
			continue
		}
		code, err := settle(gs, g, rc, &v, res)
		if err != nil {
			return err
		}
		res.Codes[i] = code
	}
	gs.DirtyBytes.Add(int64(24 * len(res.Codes)))
	if g != nil && g.parked {
		gs.recheckWaiters(g)
	}
	return nil
}

func settle(gs *groupState, g *group, rc proto.Receipt, v *proto.SettleView, res *proto.Result) (errs.Code, error) {
	now := gs.Stamp.Cluster
	if rc.Epoch == 0 {
		return errs.LeaseExpired, nil
	}
	l := g.find(rc.Offset)
	switch {
	case l == nil || l.state == settledAhead, len(v.Deployment) > 0 && l.dep != gs.Topics.DeploymentOf(v.Deployment):
		return errs.MessageNotFound, nil
	case l.epoch != rc.Epoch:
		return errs.NotHolder, nil
	case l.state == released || l.state == parked:
		return errs.NotInFlight, nil
	case l.deadline <= now:
		return errs.LeaseExpired, nil
	case v.Op == proto.HandOff && l.handoffs < limits.HandoffsMax:
		g.handOff(rc.Offset, l, now)
		res.Count++
	case v.Op == proto.Acknowledge || v.Op == proto.AcknowledgeCoalesced:
		if coalesced := int64(l.claims) - 1; coalesced > int64(v.Coalesced) {
			res.Count = coalesced
			return errs.CoalescedPending, nil
		}
		holder := g.holdsKey(rc.Offset, l)
		g.acknowledge(rc.Offset, l)
		if gs.noteAcknowledged(g, rc.Offset); holder {
			gs.cover(g, rc.Offset)
		}
	case v.Op == proto.Route:
		l.routed = true
		g.touch(rc.Offset)
	case v.Op == proto.TakeBack:
		g.takeBack(rc.Offset, l, now)
	case v.Op == proto.Release || v.Op == proto.HandOff || v.Visibility == 0:
		g.note(rc.Offset, v.Reason)
		if most := g.settings.MaxDeliveries; most > 0 && l.count-l.base >= most {
			g.park(rc.Offset, l, now, proto.ParkReleased)
			gs.noteAcknowledged(g, rc.Offset)
			break
		}
		g.release(rc.Offset, l, now+v.Visibility)
	case l.expiry != order.Never && now+v.Visibility > l.expiry && !g.topic.Removed(rc.Offset):
		d, err := gs.redelivery(g, rc.Offset, l)
		if err != nil {
			return errs.OK, err
		}
		res.ExpiresAt = d.ExpiresAt
		return errs.ExtendPastExpiry, nil
	default:
		g.extend(rc.Offset, l, now+v.Visibility)
	}
	return errs.OK, nil
}
