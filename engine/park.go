package engine

import (
	"cmp"
	"math"
	"slices"
)

// Refs returns the groups that a receive waits on. Only a StreamReadGroup of several streams has more than one.
func (r *Receive) Refs() []GroupRef {
	refs := []GroupRef{{Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}}
	for _, topic := range r.others {
		refs = append(refs, GroupRef{Topic: topic, Group: r.Group})
	}
	return refs
}

// Bound returns the receive's own concurrency limit: 0 for none, or -1 for a StreamReadGroup, which ignores such limits. Waiters with the
// same group, deployment and Bound become ready at the same time.
func (r *Receive) Bound() int {
	if r.consumer != "" {
		return -1
	}
	return r.MaxConcurrency
}

// Park reports whether a receive would find nothing at now and can therefore wait as a long poll. That requires all of
// its groups to exist and have nothing deliverable. In that case Park calls register under the lock that Apply takes,
// and Effects reports any later change that makes a message deliverable. With a nil register, Park only checks.
//
// If a group is at its limit and r.Park is not set, Park returns false so that Apply can return the error.
func (e *Engine) Park(r *Receive, now Stamp, register func()) (parked bool, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.recoverPageFault(&err)
	if err := e.Err(); err != nil {
		return false, err
	}
	if ok, err := e.empty(r, r.Topic, now); !ok || err != nil {
		return false, err
	}
	for _, topic := range r.others {
		if ok, err := e.empty(r, topic, now); !ok || err != nil {
			return false, err
		}
	}
	if register != nil {
		register()
		g := e.topics[r.Topic].groups[r.Group]
		if r.consumer != "" {
			e.park(g, "")
		} else {
			e.park(g, g.named(r.Deployment))
		}
		for _, topic := range r.others {
			e.park(e.topics[topic].groups[r.Group], "")
		}
	}
	return true, nil
}

// HasTopic reports whether a topic exists.
func (e *Engine) HasTopic(name string) bool {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.topics[name] != nil
}

// seenEvery is how often, in milliseconds, an empty read refreshes a consumer's last-seen time. Applications delete consumers that look
// idle, along with their pending entries.
const seenEvery = 60_000

// empty reports whether a receive may wait for its group of a topic: the group exists, and nothing is deliverable.
func (e *Engine) empty(r *Receive, topic string, now Stamp) (bool, error) {
	t := e.topics[topic]
	if t == nil || t.groups[r.Group] == nil {
		return false, nil
	}
	g := t.groups[r.Group]
	if r.consumer != "" {
		c := g.consumers[r.consumer]
		if c == nil || byKey(&g.settings) && r.claim == nil {
			return false, nil // Apply must create the consumer or return an error
		}
		if now.Wall-c.seen >= seenEvery {
			return false, nil // let Apply refresh the consumer's last-seen time
		}
		c.polled = now.Wall
	}
	held := g.live
	if e.level >= levelThree {
		held = g.inflight
	}
	if r.claim == nil && !r.Park && held >= e.unsettledLimit(g) {
		return false, nil // the group is at its limit: Apply returns that error
	}
	at := max(now.Cluster, e.stamp.Cluster)
	if r.claim != nil {
		return e.claimsNothing(g, r.claim, at), nil
	}
	if r.consumer != "" { // XREADGROUP ignores the group's deployment and concurrency limit
		ok, err := e.readable(g, at, false)
		if ok || err != nil || e.room(g) || g.paused() {
			return !ok && err == nil, err
		}
		b, _, err := e.fresh(g, g.next, at, false)
		return b == nil, err // if a message exists but the group is full, Apply reports that and parks the read
	}
	if most := g.concurrency(r.MaxConcurrency); most <= 0 || g.inflightAtMost(at) < most {
		ok, err := e.deliverable(g, g.named(r.Deployment), at, false)
		if err != nil || ok {
			return false, err
		}
	} else if !r.Park {
		return false, nil // at the concurrency limit: Apply returns that error
	}
	return true, nil
}

// claimsNothing reports whether an XAUTOCLAIM would scan to the end of the pending list without finding an entry to claim or a deleted one
// to drop.
func (e *Engine) claimsNothing(g *group, c *StreamAutoClaim, now int64) bool {
	_, scan := c.bounds()
	nothing := true
	g.eachFrom(c.Start, nil, now, func(off uint64, l *lease) bool {
		nothing = scan > 0 && !g.topic.removed(off) && !e.claimable(l, c.MinIdle, now)
		scan--
		return nothing
	})
	return nothing
}

// NextDue returns the next cluster time at which a message of the group becomes deliverable or one of its leases expires. The caller should
// then propose a waiting receive or a Tick. The time is after the last applied entry's; messages that are already deliverable are reported
// by Park and Effects instead.
func (e *Engine) NextDue(topic, group string) (cluster int64, ok bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.recoverPageFault(nil)
	t := e.topics[topic]
	if t == nil || t.groups[group] == nil {
		return 0, false
	}
	g := t.groups[group]
	g.fold(e.stamp.Cluster, math.MaxInt)
	at, err := e.nextEvent(g, e.stamp.Cluster, false)
	if err != nil {
		e.fail(err)
		return 0, false
	}
	g.told = at
	return g.told, g.told != never
}

// park records that long polls on this node wait for the group and deployment.
func (e *Engine) park(g *group, deployment string) {
	if g.waits == nil {
		g.waits = make(map[string]uint64)
	}
	g.waits[deployment] = e.index
	if !g.parked {
		g.parked = true
		g.topic.parked = append(g.topic.parked, g)
	}
	if e.applying {
		e.look(g)
	} else {
		g.fold(e.stamp.Cluster, math.MaxInt)
		at, err := e.nextEvent(g, e.stamp.Cluster, false)
		if err != nil {
			e.fail(err)
			return
		}
		e.arm(g, at)
	}
}

// nextEvent returns the next time at which a lease, retry or expiry of the group is due, or a message held back by a delay becomes
// deliverable.
func (e *Engine) nextEvent(g *group, now int64, apply bool) (int64, error) {
	at := g.nextEvent()
	if e.crowd.full && g.counted() >= e.crowd.always {
		at = min(at, now+fullAgain)
	}
	if byKey(&g.settings) {
		return min(at, e.nextKeyed(g, now)), nil
	}
	if g.settings.NotBefore <= now && g.settings.InitialDelay == 0 {
		return at, nil
	}
	held := func(b *block, i uint32, err error) error {
		if err == nil && b != nil {
			if h := g.held(b, i); h > now {
				at = min(at, h)
			}
		}
		return err
	}
	if err := held(e.fresh(g, g.next, now, apply)); err != nil {
		return 0, err
	}
	if g.behind > 0 {
		if err := held(e.behindFrom(g, 0, now)); err != nil {
			return 0, err
		}
	}
	for _, d := range sortedKeys(g.waits) {
		if d == "" {
			continue
		}
		if err := held(e.freshOf(g, deployment(d), endless, now)); err != nil {
			return 0, err
		}
	}
	return at, nil
}

// named returns deployment, or the group's default deployment if it is empty.
func (g *group) named(deployment string) string {
	if deployment == "" {
		return g.settings.Deployment
	}
	return deployment
}

// fresh returns the first live, undelivered message at or after off, or nil. The scan is bounded: after skipping too many excluded or
// already delivered messages it returns the next one regardless, and a receive continues from there.
func (e *Engine) fresh(g *group, off uint64, now int64, apply bool) (*block, uint32, error) {
	return e.unpassed(g, off, now, false, apply)
}

// unpassed implements fresh. With pending set, it also returns delivered messages that XREADGROUP would redeliver.
func (e *Engine) unpassed(g *group, off uint64, now int64, pending, apply bool) (*block, uint32, error) {
	for looks, skips := looksMax, e.scanLimit(); ; skips-- {
		b, i, err := e.firstLive(g.topic, g.cur, off, now, apply)
		if err != nil || b == nil {
			return nil, 0, err
		}
		off = b.base + uint64(i)
		if n := g.skips(b, i); n > 0 {
			if looks--; looks == 0 {
				return b, i, nil
			}
			off += uint64(n)
			continue
		}
		var l *lease
		if g.ahead > 0 {
			l = g.find(off)
		}
		if (l == nil || pending && !l.passedOver(now)) && g.pos.less(b.streamOf(i)) || skips <= 0 {
			return b, i, nil
		}
		off++
	}
}

// waiting returns the deployments that long polls wait for, sorted.
func (g *group) waiting() []string {
	if _, all := g.waits[""]; all && len(g.waits) == 1 {
		return onlyAll
	}
	return sortedKeys(g.waits)
}

// waitsKept is the number of awaited deployments above which forgetWaits prunes a group's list.
const waitsKept = 16

// forgetWaits drops the deployments that no long poll waits for any more. It keeps those added by the current log entry, whose waiters are
// not registered yet.
func (e *Engine) forgetWaits(g *group) {
	if len(g.waits) <= waitsKept || e.fx.Waits == nil {
		return
	}
	for d, at := range g.waits {
		if d != "" && at < e.index && !slices.ContainsFunc(g.appendRefs(nil, d), e.fx.Waits) {
			delete(g.waits, d)
		}
	}
}

var onlyAll = []string{""}

// announce wakes all long polls on this node that wait for the group.
func (e *Engine) announce(g *group) {
	if g.parked && e.fx != nil {
		for _, d := range sortedKeys(g.waits) {
			e.fx.Deliverable = g.appendRefs(e.fx.Deliverable, d)
		}
	}
}

// appendRefs appends the GroupRefs under which long polls for a deployment are registered. For the group's default deployment that includes
// the ref without a deployment, used by XREADGROUP and by receives that name none.
func (g *group) appendRefs(refs []GroupRef, deployment string) []GroupRef {
	if deployment == "" || deployment == g.settings.Deployment {
		refs = append(refs, GroupRef{Topic: g.topic.name, Group: g.name})
	}
	if deployment != "" {
		refs = append(refs, GroupRef{Topic: g.topic.name, Group: g.name, Deployment: deployment})
	}
	return refs
}

// freshOf returns the first live, undelivered message of a deployment below offset end. Like fresh, its scan is bounded.
func (e *Engine) freshOf(g *group, dep, end uint64, now int64) (*block, uint32, error) {
	return e.freshWithin(g, dep, 0, end, e.scanLimit(), now)
}

func (e *Engine) freshFrom(g *group, dep, off, end uint64, now int64) (*block, uint32, error) {
	return e.freshWithin(g, dep, off, end, math.MaxInt, now)
}

// freshWithin returns the first live, undelivered message of a deployment in [off, end). After skipping skips delivered messages it returns
// the next one regardless.
func (e *Engine) freshWithin(g *group, dep, off, end uint64, skips int, now int64) (*block, uint32, error) {
	for ; ; off, skips = off+1, skips-1 {
		b, i, after, err := e.unreadOf(g, dep, off, now)
		if err != nil || b == nil {
			return nil, 0, err
		}
		if off = b.base + uint64(i); off >= end {
			return nil, 0, nil
		}
		if g.find(off) == nil && after.less(b.streamOf(i)) || skips <= 0 {
			return b, i, nil
		}
	}
}

// behindFrom returns the first message at or after off that the group's cursor skipped while its deployment was excluded, or nil.
func (e *Engine) behindFrom(g *group, off uint64, now int64) (*block, uint32, error) {
	l := leftBehind{from: off}
	return l.next(e, g, now)
}

// leftBehind iterates in log order over the messages that behindFrom finds. It caches each deployment's first message, because there may be
// thousands of deployments and each step changes only one of them.
type leftBehind struct {
	from  uint64
	heads []behindHead // sorted by offset; valid once known is set
	known bool
}

// behindHead is a deployment's first skipped message.
type behindHead struct {
	off, dep uint64
	b        *block
	i        uint32
}

// next returns the next message, or nil. The caller must have moved the cursor past the previous one.
func (l *leftBehind) next(e *Engine, g *group, now int64) (*block, uint32, error) {
	var look []uint64
	if !l.known {
		look, l.known = sortedKeys(g.parts), true
	} else if len(l.heads) > 0 {
		look, l.heads = []uint64{l.heads[0].dep}, l.heads[1:]
	}
	for _, dep := range look {
		p := g.parts[dep]
		if !p.behind() {
			continue
		}
		b, i, err := e.freshFrom(g, dep, l.from, p.end(), now)
		if err != nil {
			return nil, 0, err
		}
		if b != nil {
			l.heads = append(l.heads, behindHead{b.base + uint64(i), dep, b, i})
		}
	}
	if len(l.heads) == 0 {
		return nil, 0, nil
	}
	slices.SortFunc(l.heads, func(a, b behindHead) int { return cmp.Compare(a.off, b.off) })
	return l.heads[0].b, l.heads[0].i, nil
}

// passBehind advances the cursors of formerly excluded deployments to message at of block first, the earliest skipped message that remains.
// With a nil first it closes their spans.
func (g *group) passBehind(first *block, at uint32) {
	for dep, p := range g.parts {
		if !p.behind() {
			continue
		}
		end := p.end()
		if first != nil {
			end = min(end, first.base+uint64(at))
		}
		g.pass(dep, p, end)
	}
}

// look schedules the group's long polls to be rechecked at the end of the current log entry.
func (e *Engine) look(g *group) {
	if e.fx != nil && g.touched != e.index {
		g.touched = e.index
		e.touched = append(e.touched, g)
	}
}

// arm schedules the group's long polls to be rechecked when cluster time reaches at.
func (e *Engine) arm(g *group, at int64) {
	if at < g.armed {
		g.armed = at
		e.due.push(timer{at, g.number})
	}
}

// report adds to Effects the groups whose long polls on this node can now be served, and those whose next due time has moved earlier.
func (e *Engine) report() error {
	if e.fx == nil {
		return nil
	}
	now := e.stamp.Cluster
	for len(e.due) > 0 && e.due[0].at <= now {
		if g := e.groups[e.due[0].off]; g != nil && g.armed == e.due[0].at {
			g.armed = never
			e.look(g)
		}
		e.due.pop()
	}
	for _, g := range e.touched {
		if !g.parked {
			continue
		}
		g.fold(now, math.MaxInt)
		e.forgetWaits(g)
		for _, d := range g.waiting() {
			var ok bool
			var err error
			if d == "" {
				ok, err = e.readable(g, now, true)
			} else {
				ok, err = e.deliverable(g, d, now, true)
			}
			if err != nil {
				return err
			}
			if ok {
				e.fx.Deliverable = g.appendRefs(e.fx.Deliverable, d)
			}
		}
		at, err := e.nextEvent(g, now, true)
		if err != nil {
			return err
		}
		e.arm(g, at)
		if g.told <= now {
			g.told = never // the last reported due time has passed
		}
		if at < g.told {
			g.told = at
			for _, d := range sortedKeys(g.waits) {
				e.fx.Due = g.appendRefs(e.fx.Due, d)
			}
		}
	}
	return nil
}

// deliverable reports whether a receive without a concurrency limit would get a message at now. deployed, if not empty, restricts it to
// that deployment.
func (e *Engine) deliverable(g *group, deployed string, now int64, apply bool) (bool, error) {
	if g.paused() {
		return false, nil
	}
	if byKey(&g.settings) {
		return e.deliverableKeyed(g, deployment(deployed), now), nil
	}
	if e.room(g) {
		var b *block
		var i uint32
		var err error
		if deployed == "" {
			if g.behind > 0 {
				b, i, err = e.behindFrom(g, 0, now)
			}
			if b == nil && err == nil {
				b, i, err = e.fresh(g, g.next, now, apply)
			}
		} else {
			b, i, err = e.freshOf(g, deployment(deployed), endless, now)
		}
		if err != nil {
			return false, err
		}
		if b != nil && g.held(b, i) <= now {
			return true, nil
		}
	}
	if !e.roomForRetry(g) {
		return g.nextRoom() <= now, nil
	}
	if deployed != "" {
		_, l := g.retryOf(deployment(deployed))
		return l != nil || g.nextEvent() <= now, nil
	}
	_, l := g.retry()
	return l != nil || g.nextEvent() <= now, nil
}

// readable reports whether XREADGROUP would return a message. It checks for redeliveries first, because the search for a new message would
// have to scan past all of them.
func (e *Engine) readable(g *group, now int64, apply bool) (bool, error) {
	if ok, err := e.retakes(g, now, apply); ok || err != nil {
		return ok, err
	}
	return e.deliverable(g, "", now, apply)
}

// retakes reports whether XREADGROUP would redeliver a pending entry that lies ahead of the group's cursor, as happens after XGROUP SETID
// to an earlier ID.
func (e *Engine) retakes(g *group, now int64, apply bool) (bool, error) {
	if g.ahead == 0 || g.behind > 0 || g.paused() || byKey(&g.settings) { // skipped messages of formerly excluded deployments come first, and may be delayed
		return false, nil
	}
	b, i, err := e.unpassed(g, g.next, now, true, apply)
	// A new message found here is not a redelivery, and blocks those after it. If the scan stopped at its limit, report true so that a read
	// continues it.
	return b != nil && (g.skips(b, i) > 0 || g.find(b.base+uint64(i)) != nil), err
}

// inflightAtMost returns the number of live leases at now. It scans them only if a lease end or expiry is due, and otherwise uses the
// counter.
func (g *group) inflightAtMost(now int64) int {
	if g.nextRoom() <= now {
		return g.inflightAt(now)
	}
	return g.inflight
}
