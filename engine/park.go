package engine

import (
	"cmp"
	"math"
	"slices"
)

// Refs are the groups that a receive waits for: one, but for a StreamReadGroup of several streams.
func (r *Receive) Refs() []GroupRef {
	refs := []GroupRef{{Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}}
	for _, topic := range r.others {
		refs = append(refs, GroupRef{Topic: topic, Group: r.Group})
	}
	return refs
}

// Bound is the bound on concurrency that the receive itself brings along, 0 for none and -1 for a StreamReadGroup, which heeds none.
// Of receives that wait for the same group and deployment, those with the same Bound find something at the same moments.
func (r *Receive) Bound() int {
	if r.consumer != "" {
		return -1
	}
	return r.MaxConcurrency
}

// Park decides, under the lock that Apply takes, whether a receive would find nothing at now. If the group
// exists (each of them, when there are several) and nothing is deliverable, it calls register, if that is not nil, and reports true: whatever makes
// the group deliverable from then on is reported by the Effects of the Apply that does it. With a nil
// register it only answers. A receive that does not park, of a group that holds as much as it may, is for Apply
// to refuse.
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

// seenEvery is how often, in milliseconds, a consumer that asks and finds nothing is noted as seen: consumers that are not seen for
// long are deleted by their applications, pending entries and all.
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
		if c == nil || g.settings.keyed() && r.claim == nil {
			return false, nil // reading creates it, or is refused
		}
		if now.Wall-c.seen >= seenEvery {
			return false, nil // whoever only ever finds nothing is still there
		}
		c.polled = now.Wall
	}
	held := g.live
	if e.level >= levelThree {
		held = g.inflight
	}
	if r.claim == nil && !r.Park && held >= e.unsettledLimit(g) {
		return false, nil // it is not just empty, and its answer says so
	}
	at := max(now.Cluster, e.stamp.Cluster)
	if r.claim != nil {
		return e.claimsNothing(g, r.claim, at), nil
	}
	if r.consumer != "" { // the group's deployment and its bound on concurrency are the queue protocol's
		ok, err := e.readable(g, at, false)
		if ok || err != nil || e.room(g) || g.paused() {
			return !ok && err == nil, err
		}
		b, _, err := e.fresh(g, g.next, at, false)
		return b == nil, err // what there is does not fit: Apply says so, and has it wait
	}
	if most := g.concurrency(r.MaxConcurrency); most <= 0 || g.inflightAtMost(at) < most {
		ok, err := e.deliverable(g, g.named(r.Deployment), at, false)
		if err != nil || ok {
			return false, err
		}
	} else if !r.Park {
		return false, nil // likewise
	}
	return true, nil
}

// claimsNothing reports whether an XAUTOCLAIM would find nothing to claim and nothing to clear away, up to the end.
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

// NextDue tells when time will next make a message of the group deliverable or end a lease of it: the cluster
// time, later than the last stamp, at which to propose a parked receive, or a tick. What is deliverable
// already does not count: Park and the Effects tell that.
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

// park notes that receives wait for the group on this node.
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

// nextEvent returns when time will next do something for the group: to its unsettled set, or by letting it have
// a message that is kept from it until then.
func (e *Engine) nextEvent(g *group, now int64, apply bool) (int64, error) {
	at := g.nextEvent()
	if e.crowd.full && g.counted() >= e.crowd.always {
		at = min(at, now+fullAgain)
	}
	if g.settings.keyed() {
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

// named is the deployment of a receive that names this one.
func (g *group) named(deployment string) string {
	if deployment == "" {
		return g.settings.Deployment
	}
	return deployment
}

// fresh returns the first message at or behind off that the group was never given and has not expired, nil
// without one. Having passed over much that is other deployments' or in the set, it takes the next for one: whoever asks for it goes
// on from there.
func (e *Engine) fresh(g *group, off uint64, now int64, apply bool) (*block, uint32, error) {
	return e.unpassed(g, off, now, false, apply)
}

// unpassed is fresh or, with pending, also finds what is in the set and XREADGROUP would be given again.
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

// waiting lists the deployments that receives wait for.
func (g *group) waiting() []string {
	if _, all := g.waits[""]; all && len(g.waits) == 1 {
		return onlyAll
	}
	return sortedKeys(g.waits)
}

// waitsKept is how many deployments a group has to wait for before it is asked which of them nobody waits for any more.
const waitsKept = 16

// forgetWaits forgets those. What this entry parked is not known to anybody else yet.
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

// announce tells whoever waits for the group here to ask again.
func (e *Engine) announce(g *group) {
	if g.parked && e.fx != nil {
		for _, d := range sortedKeys(g.waits) {
			e.fx.Deliverable = g.appendRefs(e.fx.Deliverable, d)
		}
	}
}

// appendRefs appends under which names receives wait for a deployment: those that name none wait under no name, and so does
// XREADGROUP, which knows no deployments.
func (g *group) appendRefs(refs []GroupRef, deployment string) []GroupRef {
	if deployment == "" || deployment == g.settings.Deployment {
		refs = append(refs, GroupRef{Topic: g.topic.name, Group: g.name})
	}
	if deployment != "" {
		refs = append(refs, GroupRef{Topic: g.topic.name, Group: g.name, Deployment: deployment})
	}
	return refs
}

// freshOf is fresh for a deployment, below an offset.
func (e *Engine) freshOf(g *group, dep, end uint64, now int64) (*block, uint32, error) {
	return e.freshWithin(g, dep, 0, end, e.scanLimit(), now)
}

func (e *Engine) freshFrom(g *group, dep, off, end uint64, now int64) (*block, uint32, error) {
	return e.freshWithin(g, dep, off, end, math.MaxInt, now)
}

// freshWithin is freshFrom, but takes the next message for a new one after it has passed over skips others.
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

// behindFrom returns the first message at or behind off that the group's cursor left behind of deployments which were
// excluded, nil without one.
func (e *Engine) behindFrom(g *group, off uint64, now int64) (*block, uint32, error) {
	l := leftBehind{from: off}
	return l.next(e, g, now)
}

// leftBehind finds what behindFrom does for a command that takes one message after the other: there may be thousands of deployments, of which
// only that of the message taken has another first one.
type leftBehind struct {
	from  uint64
	heads []behindHead // in the order of their messages, once known
	known bool
}

// behindHead is the first message that was left behind of a deployment.
type behindHead struct {
	off, dep uint64
	b        *block
	i        uint32
}

// next returns the first message, nil without one. What it returned before has been passed.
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

// passBehind ends the spans in which nothing is left for receives without a deployment.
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

// look puts a group with parked receives on the list of those to be looked at when the entry is done.
func (e *Engine) look(g *group) {
	if e.fx != nil && g.touched != e.index {
		g.touched = e.index
		e.touched = append(e.touched, g)
	}
}

// arm sees to it that the group is looked at when cluster time reaches at.
func (e *Engine) arm(g *group, at int64) {
	if at < g.armed {
		g.armed = at
		e.due.push(timer{at, g.number})
	}
}

// report lists the groups that have become deliverable for receives parked on this node.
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
			g.told = never // that timer has run out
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

// deliverable reports whether a receive without a bound on concurrency would be given something at now.
// It is one that names the deployment, if that is not empty.
func (e *Engine) deliverable(g *group, deployed string, now int64, apply bool) (bool, error) {
	if g.paused() {
		return false, nil
	}
	if g.settings.keyed() {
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

// readable reports whether XREADGROUP would be given something. What it retakes is asked for first: the look for what the group was never
// given goes through all that is pending there.
func (e *Engine) readable(g *group, now int64, apply bool) (bool, error) {
	if ok, err := e.retakes(g, now, apply); ok || err != nil {
		return ok, err
	}
	return e.deliverable(g, "", now, apply)
}

// retakes reports whether XREADGROUP would be given something although nothing is deliverable: what is pending behind the group's
// cursor, as after XGROUP SETID to an earlier ID, is given to the next consumer that reads.
func (e *Engine) retakes(g *group, now int64, apply bool) (bool, error) {
	if g.ahead == 0 || g.behind > 0 || g.paused() || g.settings.keyed() { // what was left behind comes first, and may be held back
		return false, nil
	}
	b, i, err := e.unpassed(g, g.next, now, true, apply)
	// What is not in the set comes first, and is not deliverable. After too many skipped runs reading goes on from there.
	return b != nil && (g.skips(b, i) > 0 || g.find(b.base+uint64(i)) != nil), err
}

// inflightAtMost bounds the leases that run at now from above without visiting them all: those that have
// just run out show as an earliest time that has passed, which deliverable then finds.
func (g *group) inflightAtMost(now int64) int {
	if g.nextRoom() <= now {
		return g.inflightAt(now)
	}
	return g.inflight
}
