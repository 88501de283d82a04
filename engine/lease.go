package engine

import (
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func (e *Engine) applyReceive(r *reader, res *Result) error {
	var v receiveView
	v.parse(r)
	switch {
	case r.Err() != nil || v.max < 1 || v.visibility <= 0:
		res.Code = errs.BadRequest
		return nil
	}
	if v.existing {
		if _, res.Code = e.groupOf(string(v.topic), string(v.group)); res.Code != errs.OK {
			return nil
		}
	}
	t, code := e.topicNamed(v.topic)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g, code := e.groupNamed(t, v.group, v.latest)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.raiseVersion()
	now := e.stamp.Cluster
	g.fold(now, math.MaxInt)
	e.audit(g).catchUp()
	var err error
	room := v.max
	most := g.concurrency(v.maxConcurrency)
	if most > 0 {
		room = min(room, most-g.inflight)
	}
	if g.paused() {
		room = 0
	}
	if len(v.deployment) == 0 && g.settings.Deployment != "" {
		v.deployment = []byte(g.settings.Deployment)
	}
	bytes := answerRoom{left: answerBytes}
	if v.max <= limits.ReceiveMessagesMax {
		bytes.left = fewBytes
	}
	ds := e.scratch[:0]
	switch {
	case byKey(&g.settings):
		if ds, err = e.receiveKeyed(g, &v, ds, room, &bytes); err != nil {
			return err
		}
		room = len(ds)
	case len(v.deployment) > 0:
		if ds, err = e.receiveOf(g, &v, ds, room, &bytes, now, res); err != nil || res.Code != errs.OK {
			return err
		}
		room = len(ds)
	}
	held := false
	var left leftBehind
	for g.behind > 0 && !held && len(ds) < room && e.room(g) {
		b, i, err := left.next(e, g, now)
		if err != nil {
			return err
		}
		if g.passBehind(b, i); b == nil {
			break
		}
		if held = g.held(b, i) > now || !bytes.take(b.sizeOf(i), !bytes.given); !held {
			off, dep := b.base+uint64(i), b.dep(i)
			g.pass(dep, g.parts[dep], off+1)
			g.entriesRead = -1
			ds = e.deliverNew(ds, g, b, i, v.visibility)
		}
	}
	for looks, skips := looksMax, e.scanLimit(); !held && len(ds) < room && e.room(g) && skips > 0; {
		b, i, err := e.atCursor(g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.base + uint64(i)
		if n := g.skips(b, i); n > 0 {
			g.advance(off + uint64(n))
			g.pos = b.streamOf(i + n - 1)
			if looks--; looks == 0 {
				break
			}
			continue
		}
		known := g.ahead > 0 && g.find(off) != nil
		if !g.pos.less(b.streamOf(i)) { // XGROUP SETID moved the group's position past this message
			g.skip(b, i, now)
			g.advance(off + 1)
			continue
		}
		if !known && (g.held(b, i) > now || !bytes.take(b.sizeOf(i), !bytes.given)) {
			break
		}
		g.advance(off + 1)
		g.pos = b.streamOf(i)
		if known {
			skips--
			continue // already delivered by a receive by ID
		}
		g.entriesRead = -1 // unknown, so XINFO estimates it: maintaining it would slow every receive
		ds = e.deliverNew(ds, g, b, i, v.visibility)
	}
	if ds, err = e.retried(g, &v, ds, room, &bytes, g.retry); err != nil {
		return err
	}
	e.scratch = ds[:0]
	if g.parked {
		e.look(g) // waiters need the deadlines of the new leases
	}
	if len(ds) > 0 {
		res.Deliveries = slices.Clone(ds)
		e.past.given(ds, v.by)
		for i := range ds {
			g.ages.note(now, e.stamp.Wall-ds[i].PublishedAt)
		}
		e.dirtRough.Add(int64(48 * len(ds)))
		return nil
	}
	switch {
	case g.paused():
	case most > 0 && g.inflight >= most:
		res.Code, res.Inflight, res.Count = errs.ConcurrencyLimit, g.inflight, int64(most)
	case !e.room(g):
		res.Code, res.Inflight = errs.UnsettledLimit, g.inflight
	}
	if res.Code != errs.OK {
		at := g.nextRoom()
		if e.level < levelThree {
			at = g.nextEvent()
		}
		if at != never {
			res.RetryAfter = time.Duration(max(at-now, 0)) * time.Millisecond
		}
	}
	if v.park {
		res.Parked = true
		e.park(g, string(v.deployment))
	}
	return nil
}

// receiveOf leases the messages of one deployment: new ones first, then retries.
func (e *Engine) receiveOf(g *group, v *receiveView, ds []Delivery, room int, bytes *answerRoom, now int64, res *Result) ([]Delivery, error) {
	dep := e.deploymentOf(v.deployment)
	p, code, err := e.partition(g, dep)
	if code != errs.OK || err != nil {
		res.Code = code
		return ds, err
	}
	for skips := e.scanLimit(); len(ds) < room && e.room(g) && skips > 0; {
		b, i, after, err := e.unreadOf(g, dep, 0, now)
		if err != nil {
			return ds, err
		}
		if b == nil {
			g.pass(dep, p, g.topic.next)
			break
		}
		off := b.base + uint64(i)
		known, skipped := g.find(off) != nil, !after.less(b.streamOf(i))
		if !known && !skipped && (g.held(b, i) > now || !bytes.take(b.sizeOf(i), !bytes.given)) {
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
		ds = e.deliverNew(ds, g, b, i, v.visibility)
	}
	if e.level >= levelTwo {
		if err := e.follow(g, now); err != nil {
			return ds, err
		}
	}
	return e.retried(g, v, ds, room, bytes, func() (uint64, *lease) { return g.retryOf(dep) })
}

// atCursor returns the first live message at or after the group's cursor. If there is none, it moves the cursor to the end of the log.
func (e *Engine) atCursor(g *group, now int64) (*block, uint32, error) {
	b, i, err := e.firstLive(g.topic, g.cur, g.next, now, true)
	if err != nil {
		return nil, 0, err
	}
	if g.cur = b; b == nil && g.next != g.topic.next {
		g.advance(g.topic.next)
	}
	return b, i, nil
}

// advanceIn moves the group's cursor past the first n messages of b. The stream position follows unless it is already further ahead.
func (g *group) advanceIn(b *block, n uint32) {
	g.advance(b.base + uint64(n))
	if id := b.streamOf(n - 1); g.pos.less(id) {
		g.pos, g.entriesRead = id, -1
	}
}

// follow moves the group's cursor past the messages that deployment cursors have passed, so that they no longer count as backlog.
func (e *Engine) follow(g *group, now int64) error {
	for range looksMax {
		b, i, err := e.atCursor(g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		off := b.base + uint64(i)
		unread, _, _ := g.unread(b.dep(i), off)
		if unread == off {
			break
		}
		g.advanceIn(b, uint32(min(unread-b.base, uint64(b.depEnd(i)))))
	}
	return nil
}

// deliverNew leases a message for the first time and appends it to ds. If another lease holds its concurrency key, the message is coalesced
// instead.
func (e *Engine) deliverNew(ds []Delivery, g *group, b *block, i uint32, visibility int64) []Delivery {
	off := b.base + uint64(i)
	l := g.grantOf(off, b.dep(i), b.streamOf(i), b.expiry(i), e.stamp.Cluster, visibility)
	if key := b.key(i); key.coalesces() && e.claimKey(g, off, l, key.id()) != errs.OK {
		return ds
	}
	return append(ds, e.delivery(b, i, g, l))
}

// deliverAgain is deliverNew for a retry. It reports false, and does nothing, if the response cannot take the message.
//
// Consumers that handle a response one by one abandon the rest when one message fails, always at the same one. So a message on its last
// delivery comes first in a small response, which holds only one such message (oneLast). Push sends each message on its own.
func (e *Engine) deliverAgain(ds []Delivery, g *group, v *receiveView, b *block, off uint64, l *lease, bytes *answerRoom, oneLast *bool) ([]Delivery, bool) {
	i := uint32(off - b.base)
	last := e.level >= levelTwo && !v.existing && v.max <= limits.ReceiveMessagesMax && g.lastDelivery(l)
	if last && *oneLast || !bytes.take(l.sizeIn(b, i), !bytes.given) {
		return ds, false
	}
	g.grant(off, l, e.stamp.Cluster, v.visibility)
	if key := b.key(i); key.coalesces() && e.claimKey(g, off, l, key.id()) != errs.OK {
		return ds, true
	}
	d := e.againIn(b, i, g, l)
	if last {
		*oneLast = true
		return slices.Insert(ds, 0, d), true
	}
	return append(ds, d), true
}

// retried appends redeliveries to ds, in the order that next returns them.
func (e *Engine) retried(g *group, v *receiveView, ds []Delivery, room int, bytes *answerRoom, next func() (uint64, *lease)) ([]Delivery, error) {
	for oneLast, fits := false, true; fits && len(ds) < room && e.roomForRetry(g); {
		off, l := next()
		if l == nil {
			break
		}
		if g.topic.removed(off) {
			g.forfeit(off, l, LostRemoved)
			continue
		}
		b, _, err := e.blockAt(g.topic, g.cur, off)
		if err != nil {
			return ds, err
		}
		ds, fits = e.deliverAgain(ds, g, v, b, off, l, bytes, &oneLast)
	}
	return ds, nil
}

// room reports whether the group's limits allow the next new message in log order.
//
// At level 2, messages acknowledged ahead of the cursor count against the limit until the cursor passes them. A set
// filled with those would block the group forever, so a few extra deliveries are allowed.
func (e *Engine) room(g *group) bool {
	return e.roomByID(g) || e.level == levelTwo && g.parkedCount < limits.ParkedPerGroupMax &&
		g.unsettled()-g.settled < min(e.crowd.always, e.groupLimit(g))
}

// roomByID reports whether the group's limits allow the first delivery of a message by ID.
func (e *Engine) roomByID(g *group) bool {
	return g.counted() < e.unsettledLimit(g) && (e.level >= levelThree || g.parkedCount < limits.ParkedPerGroupMax)
}

// roomForRetry reports whether the group's limits allow a redelivery. Below level 3 they always do, because the message already counts
// against them.
func (e *Engine) roomForRetry(g *group) bool { return e.level < levelThree || e.room(g) }

// roomAt is room for queries. They cannot remove expired leases, so it discounts those that have expired by now.
func (e *Engine) roomAt(g *group, now int64) bool {
	return e.room(g) || e.level >= levelThree && g.inflightAt(now) < e.unsettledLimit(g)
}

// scanLimit returns how many entries of the unsettled set one command may skip while looking for a message. The next command resumes there.
// Below level 3 the set is small enough to need no limit.
func (e *Engine) scanLimit() int {
	if e.level < levelThree {
		return math.MaxInt
	}
	return e.o.scanLimit
}

// passGiven moves the cursors past messages that were delivered by ID. Otherwise a group that is only read by ID would keep every
// acknowledged entry and eventually fill up. It stops at entries pending for a Valkey consumer, because XREADGROUP redelivers those.
//
// dep is the deployment of the requested message. Its cursor also advances, even past undelivered messages of other deployments.
func (e *Engine) passGiven(g *group, dep uint64, now int64) error {
	given := func(b *block, i uint32) bool {
		l := g.find(b.base + uint64(i))
		return l != nil && l.consumer == 0
	}
	for range looksMax {
		b, i, err := e.atCursor(g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		n := g.skips(b, i)
		if n == 0 {
			if !given(b, i) {
				g.advance(b.base + uint64(i)) // skip only the removed messages before it
				break
			}
			n = 1
		}
		g.advanceIn(b, i+n)
	}
	var own *partition
	if g.settled > 0 && dep != 0 && g.unsettled() >= e.unsettledLimit(g) {
		var err error
		if own, _, err = e.partition(g, dep); err != nil { // own is nil if the group has too many deployments
			return err
		}
	}
	looks := looksMax
	// Moving deployment cursors frees entries only if some are acknowledged ahead of the cursor.
	for _, dep := range sortedWhere(g.parts, func(p *partition) bool { return g.settled > 0 && (p == own || len(p.open) > 0) }) {
		for p := g.parts[dep]; (p == own || len(p.open) > 0) && looks > 0; looks-- {
			b, i, err := e.passGone(g, dep, p)
			if err != nil {
				return err
			}
			if b == nil || !given(b, i) {
				break
			}
			g.pass(dep, p, b.base+uint64(i)+1)
		}
	}
	if g.parked {
		e.look(g)
	}
	return nil
}

func (e *Engine) delivery(b *block, i uint32, g *group, l *lease) Delivery {
	off := b.base + uint64(i)
	return Delivery{
		ID:      b.id(e.o.Shard, i),
		Receipt: Receipt{Shard: e.o.Shard, Topic: g.topic.inc, Group: g.inc, Offset: off, Epoch: l.epoch},
		Stream:  b.streamOf(i), Count: l.count,
		PublishedAt: b.publishedWall(i), ExpiresAt: b.wallExpiry(i), LeaseUntil: e.stamp.Wall + l.deadline - l.granted,
	}
}

func (e *Engine) applyReceiveID(r *reader, res *Result) error {
	var v receiveIDView
	v.parse(r)
	switch {
	case r.Err() != nil || v.visibility <= 0:
		res.Code = errs.BadRequest
		return nil
	}
	return e.receiveID(&v, res)
}

func (e *Engine) receiveID(v *receiveIDView, res *Result) error {
	now := e.stamp.Cluster
	res.Code = errs.MessageNotFound
	t := e.topics[string(v.topic)]
	if t == nil {
		return nil
	}
	if v.id.Kind == KindDuplicate {
		live, err := e.lives(t, v.id.Original(), now)
		if live {
			res.Code, res.Original = errs.Duplicate, v.id.Original()
		}
		return err
	}
	b, i, err := e.byID(t, v.id)
	if err == nil && (b == nil || b.expiry(i) <= now) {
		b, i, err = e.expiredRouted(t.groups[string(v.group)], v.id, now)
	}
	if err != nil {
		return err
	}
	if b == nil {
		run, due, ok, err := e.waiting(t, v.id)
		if ok && run.expiry() > now && (len(v.deployment) == 0 || run.dep == e.deploymentOf(v.deployment)) {
			res.Code, res.RetryAfter = errs.NotYetVisible, time.Duration(max(due-now, 1))*time.Millisecond
		}
		return err
	}
	if t.removed(b.base+uint64(i)) || len(v.deployment) > 0 && b.dep(i) != e.deploymentOf(v.deployment) {
		return nil
	}
	g, code := e.groupNamed(t, v.group, false)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.raiseVersion()
	g.fold(now, math.MaxInt)
	e.audit(g).catchUp()
	keyed := byKey(&g.settings)
	if keyed {
		if err := e.passKeyed(g); err != nil {
			return err
		}
	}
	admitted := !keyed || e.admits(g, b, i)
	off := b.base + uint64(i)
	l := g.find(off)
	wait := func(code errs.Code, until int64) {
		res.Code = code
		res.RetryAfter = time.Duration(until-now) * time.Millisecond
	}
	if l == nil && !keyed && e.level >= levelTwo && !g.passed(off, b.dep(i)) && g.unsettled() >= e.unsettledLimit(g) {
		if err := e.passGiven(g, b.dep(i), now); err != nil {
			return err
		}
	}
	most := g.concurrency(v.maxConcurrency)
	switch {
	case l == nil && g.passed(off, b.dep(i)), l != nil && l.state == settledAhead:
		res.Code = errs.AlreadyAcknowledged
		return nil
	case l != nil && l.state == parked:
		res.Code = errs.Parked
		return nil
	case l != nil && l.state == leased && l.routed && l.deadline > now:
		g.takeOver(off, l, now, v.visibility)
		res.Code = errs.OK
		res.Deliveries = []Delivery{e.againIn(b, i, g, l)}
		e.past.given(res.Deliveries, v.by)
		if g.parked {
			e.look(g)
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
	case l == nil && !e.roomByID(g), !e.roomForRetry(g):
		res.Code, res.Inflight = errs.UnsettledLimit, g.inflight
		return nil
	case l == nil:
		l = g.grantOf(off, b.dep(i), b.streamOf(i), b.expiry(i), now, v.visibility)
	default:
		g.grant(off, l, now, v.visibility)
	}
	if g.parked {
		e.look(g)
	}
	e.dirtRough.Add(48)
	if key := b.key(i); key.coalesces() {
		if res.Code = e.claimKey(g, off, l, key.id()); res.Code != errs.OK {
			return nil
		}
	}
	res.Code = errs.OK
	res.Deliveries = []Delivery{e.againIn(b, i, g, l)}
	e.past.given(res.Deliveries, v.by)
	g.ages.note(now, e.stamp.Wall-b.publishedWall(i))
	return nil
}

func (e *Engine) applySettle(r *reader, res *Result) error {
	var v settleView
	v.parse(r)
	switch {
	case r.Failed || v.count == 0 || len(v.reason) > limits.ReasonBytesMax || v.op < Acknowledge || v.op > HandOff || v.op == TakeBack && e.level < levelTwo ||
		v.op > TakeBack && e.level < KeyLevel:
		res.Code = errs.BadRequest
		return nil
	}
	at := *r
	for range v.count {
		at.receipt()
	}
	if at.Err() != nil {
		res.Code = errs.BadRequest
		return nil
	}
	var g *group
	if t := e.topics[string(v.topic)]; t != nil {
		g = t.groups[string(v.group)]
	}
	res.Codes = make([]errs.Code, v.count)
	if g != nil {
		g.raiseVersion()
		g.fold(e.stamp.Cluster, math.MaxInt)
	}
	for i := range res.Codes {
		rc := r.receipt()
		if g == nil || rc.Shard != e.o.Shard || rc.Topic != g.topic.inc || rc.Group != g.inc {
			res.Codes[i] = errs.MessageNotFound
			continue
		}
		code, err := e.settle(g, rc, &v, res)
		if err != nil {
			return err
		}
		res.Codes[i] = code
	}
	e.dirtRough.Add(int64(24 * len(res.Codes)))
	if g != nil && g.parked {
		e.look(g)
	}
	return nil
}

func (e *Engine) settle(g *group, rc Receipt, v *settleView, res *Result) (errs.Code, error) {
	now := e.stamp.Cluster
	if rc.Epoch == 0 {
		return errs.LeaseExpired, nil
	}
	l := g.find(rc.Offset)
	switch {
	case l == nil || l.state == settledAhead, len(v.deployment) > 0 && l.dep != e.deploymentOf(v.deployment):
		return errs.MessageNotFound, nil
	case l.epoch != rc.Epoch:
		return errs.NotHolder, nil
	case l.state == released || l.state == parked:
		return errs.NotInFlight, nil
	case l.deadline <= now:
		return errs.LeaseExpired, nil
	case v.op == HandOff && l.handoffs < limits.HandoffsMax:
		g.handOff(rc.Offset, l, now)
		res.Count++
	case v.op == Acknowledge || v.op == AcknowledgeCoalesced:
		if coalesced := int64(l.claims) - 1; coalesced > int64(v.coalesced) {
			res.Count = coalesced
			return errs.CoalescedPending, nil
		}
		holder := g.holdsKey(rc.Offset, l)
		g.acknowledge(rc.Offset, l)
		if e.noteDone(g, rc.Offset); holder {
			e.cover(g, rc.Offset)
		}
	case v.op == Route:
		l.routed = true
		g.touch(rc.Offset)
	case v.op == TakeBack:
		g.takeBack(rc.Offset, l, now)
	case v.op == Release || v.op == HandOff || v.visibility == 0:
		g.note(rc.Offset, v.reason)
		if most := g.settings.MaxDeliveries; most > 0 && l.count-l.base >= most {
			g.park(rc.Offset, l, now, ParkReleased)
			e.noteDone(g, rc.Offset)
			break
		}
		g.release(rc.Offset, l, now+v.visibility)
	case l.expiry != never && now+v.visibility > l.expiry && !g.topic.removed(rc.Offset):
		d, err := e.again(g, rc.Offset, l)
		if err != nil {
			return errs.OK, err
		}
		res.ExpiresAt = d.ExpiresAt
		return errs.ExtendPastExpiry, nil
	default:
		g.extend(rc.Offset, l, now+v.visibility)
	}
	return errs.OK, nil
}
