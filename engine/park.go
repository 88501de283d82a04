package engine

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
)

// tryWait implements Engine.Park.
func tryWait(gs *groupState, r *proto.Receive, now proto.Stamp, register func()) (parked bool, err error) {
	gs.Mu.Lock()
	defer gs.Mu.Unlock()
	defer gs.RecoverPageFault(&err)
	if err := gs.Err(); err != nil {
		return false, err
	}
	if ok, err := canWait(gs, r, r.Topic, now); !ok || err != nil {
		return false, err
	}
	for _, topic := range proto.ProbeOf(r).Others {
		if ok, err := canWait(gs, r, topic, now); !ok || err != nil {
			return false, err
		}
	}
	if register != nil {
		register()
		g := groupsOf(gs.Topics.ByName[r.Topic]).groups[r.Group]
		if proto.ProbeOf(r).Consumer != "" {
			addWaiter(gs, g, "")
		} else {
			addWaiter(gs, g, g.named(r.Deployment))
		}
		for _, topic := range proto.ProbeOf(r).Others {
			addWaiter(gs, groupsOf(gs.Topics.ByName[topic]).groups[r.Group], "")
		}
	}
	return true, nil
}

// seenEvery is how often, in milliseconds, an empty read refreshes a consumer's last-seen time. Applications delete consumers that look
// idle, along with their pending entries.
const seenEvery = 60_000

// canWait reports whether a receive may wait for its group of a topic: the group exists, and nothing is deliverable.
func canWait(gs *groupState, r *proto.Receive, topic string, now proto.Stamp) (bool, error) {
	t := gs.Topics.ByName[topic]
	if t == nil || groupsOf(t).groups[r.Group] == nil {
		return false, nil
	}
	g := groupsOf(t).groups[r.Group]
	if proto.ProbeOf(r).Consumer != "" {
		c := g.consumers[proto.ProbeOf(r).Consumer]
		if c == nil || byKey(&g.settings) && proto.ProbeOf(r).Claim == nil {
			return false, nil // Apply must create the consumer or return an error
		}
		if now.Wall-c.seen >= seenEvery {
			return false, nil // let Apply refresh the consumer's last-seen time
		}
		c.polled = now.Wall
	}
	held := g.live
	if gs.Level >= feature.Level3 {
		held = g.inflight
	}
	if proto.ProbeOf(r).Claim == nil && !r.Park && held >= gs.unsettledLimit(g) {
		return false, nil // the group is at its limit: Apply returns that error
	}
	at := max(now.Cluster, gs.Stamp.Cluster)
	if proto.ProbeOf(r).Claim != nil {
		return claimsNothing(gs, g, proto.ProbeOf(r).Claim, at), nil
	}
	if proto.ProbeOf(r).Consumer != "" { // XREADGROUP ignores the group's deployment and concurrency limit
		ok, err := readable(gs, g, at, false)
		if ok || err != nil || gs.hasRoom(g) || g.paused() {
			return !ok && err == nil, err
		}
		b, _, err := firstUndelivered(gs.Topics, g, g.next, at, false)
		return b == nil, err // if a message exists but the group is full, Apply reports that and parks the read
	}
	if most := g.concurrency(r.MaxConcurrency); most <= 0 || g.inflightAtMost(at) < most {
		ok, err := deliverable(gs, g, g.named(r.Deployment), at, false)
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
func claimsNothing(gs *groupState, g *group, c *proto.StreamAutoClaim, now int64) bool {
	_, scan := proto.AutoClaimBounds(c)
	nothing := true
	g.eachFrom(c.Start, nil, now, func(off uint64, l *lease) bool {
		nothing = scan > 0 && !g.topic.Removed(off) && !gs.claimable(l, c.MinIdle, now)
		scan--
		return nothing
	})
	return nothing
}

// nextDue implements Engine.NextDue.
func nextDue(gs *groupState, topic, group string) (cluster int64, ok bool) {
	gs.Mu.Lock()
	defer gs.Mu.Unlock()
	defer gs.RecoverPageFault(nil)
	t := gs.Topics.ByName[topic]
	if t == nil || groupsOf(t).groups[group] == nil {
		return 0, false
	}
	g := groupsOf(t).groups[group]
	g.fold(gs.Stamp.Cluster, math.MaxInt)
	at, err := nextEvent(gs, g, gs.Stamp.Cluster, false)
	if err != nil {
		gs.Fail(err)
		return 0, false
	}
	g.told = at
	return g.told, g.told != order.Never
}

// addWaiter records that long polls on this node wait for the group and deployment.
func addWaiter(gs *groupState, g *group, deployment string) {
	if g.waits == nil {
		g.waits = make(map[string]uint64)
	}
	g.waits[deployment] = gs.Index
	if !g.parked {
		g.parked = true
		groupsOf(g.topic).parked = append(groupsOf(g.topic).parked, g)
	}
	if gs.Applying {
		gs.recheckWaiters(g)
	} else {
		g.fold(gs.Stamp.Cluster, math.MaxInt)
		at, err := nextEvent(gs, g, gs.Stamp.Cluster, false)
		if err != nil {
			gs.Fail(err)
			return
		}
		gs.recheckWaitersAt(g, at)
	}
}

// nextEvent returns the next time at which a lease, retry or expiry of the group is due, or a message held back by a delay becomes
// deliverable.
func nextEvent(gs *groupState, g *group, now int64, apply bool) (int64, error) {
	at := g.nextEvent()
	if gs.crowd.full && g.counted() >= gs.crowd.always {
		at = min(at, now+fullAgain)
	}
	if byKey(&g.settings) {
		return min(at, nextKeyed(gs, g, now)), nil
	}
	if g.settings.NotBefore <= now && g.settings.InitialDelay == 0 {
		return at, nil
	}
	held := func(b *block.Block, i uint32, err error) error {
		if err == nil && b != nil {
			if h := g.held(b, i); h > now {
				at = min(at, h)
			}
		}
		return err
	}
	if err := held(firstUndelivered(gs.Topics, g, g.next, now, apply)); err != nil {
		return 0, err
	}
	if g.behind > 0 {
		if err := held(firstSkipped(gs, g, 0, now)); err != nil {
			return 0, err
		}
	}
	for _, d := range order.SortedKeys(g.waits) {
		if d == "" {
			continue
		}
		if err := held(firstUndeliveredOf(gs, g, proto.Deployment(d), order.Endless, now)); err != nil {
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

// firstUndelivered returns the first live, undelivered message at or after off, or nil. The scan is bounded: after skipping too many excluded or
// already delivered messages it returns the next one regardless, and a receive continues from there.
func firstUndelivered(ts *topic.Set, g *group, off uint64, now int64, apply bool) (*block.Block, uint32, error) {
	return firstUnread(ts, g, off, now, false, apply)
}

// firstUnread implements fresh. With pending set, it also returns delivered messages that XREADGROUP would redeliver.
func firstUnread(ts *topic.Set, g *group, off uint64, now int64, pending, apply bool) (*block.Block, uint32, error) {
	for looks, skips := looksMax, ts.ScanLimit(); ; skips-- {
		b, i, err := ts.FirstLive(g.topic, g.cur, off, now, apply)
		if err != nil || b == nil {
			return nil, 0, err
		}
		off = b.Base + uint64(i)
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
		if (l == nil || pending && !l.passedOver(now)) && proto.Less(g.pos, b.StreamOf(i)) || skips <= 0 {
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
	return order.SortedKeys(g.waits)
}

// waitsKept is the number of awaited deployments above which pruneWaits prunes a group's list.
const waitsKept = 16

// pruneWaits drops the deployments that no long poll waits for any more. It keeps those added by the current log entry, whose waiters are
// not registered yet.
func pruneWaits(st *store.Store, g *group) {
	if len(g.waits) <= waitsKept || st.Effects.Waits == nil {
		return
	}
	for d, at := range g.waits {
		if d != "" && at < st.Index && !slices.ContainsFunc(g.appendRefs(nil, d), st.Effects.Waits) {
			delete(g.waits, d)
		}
	}
}

var onlyAll = []string{""}

// wakeWaiters wakes all long polls on this node that wait for the group.
func (gs *groupState) wakeWaiters(g *group) {
	if g.parked && gs.Effects != nil {
		for _, d := range order.SortedKeys(g.waits) {
			gs.Effects.Deliverable = g.appendRefs(gs.Effects.Deliverable, d)
		}
	}
}

// appendRefs appends the GroupRefs under which long polls for a deployment are registered. For the group's default deployment that includes
// the ref without a deployment, used by XREADGROUP and by receives that name none.
func (g *group) appendRefs(refs []proto.GroupRef, deployment string) []proto.GroupRef {
	if deployment == "" || deployment == g.settings.Deployment {
		refs = append(refs, proto.GroupRef{Topic: g.topic.Name, Group: g.name})
	}
	if deployment != "" {
		refs = append(refs, proto.GroupRef{Topic: g.topic.Name, Group: g.name, Deployment: deployment})
	}
	return refs
}

// firstUndeliveredOf returns the first live, undelivered message of a deployment below offset end. Like fresh, its scan is bounded.
func firstUndeliveredOf(gs *groupState, g *group, dep, end uint64, now int64) (*block.Block, uint32, error) {
	return firstUndeliveredWithin(gs, g, dep, 0, end, gs.ScanLimit(), now)
}

func firstUndeliveredFrom(gs *groupState, g *group, dep, off, end uint64, now int64) (*block.Block, uint32, error) {
	return firstUndeliveredWithin(gs, g, dep, off, end, math.MaxInt, now)
}

// firstUndeliveredWithin returns the first live, undelivered message of a deployment in [off, end). After skipping skips delivered messages it returns
// the next one regardless.
func firstUndeliveredWithin(gs *groupState, g *group, dep, off, end uint64, skips int, now int64) (*block.Block, uint32, error) {
	for ; ; off, skips = off+1, skips-1 {
		b, i, after, err := gs.unreadOf(g, dep, off, now)
		if err != nil || b == nil {
			return nil, 0, err
		}
		if off = b.Base + uint64(i); off >= end {
			return nil, 0, nil
		}
		if g.find(off) == nil && proto.Less(after, b.StreamOf(i)) || skips <= 0 {
			return b, i, nil
		}
	}
}

// firstSkipped returns the first message at or after off that the group's cursor skipped while its deployment was excluded, or nil.
func firstSkipped(gs *groupState, g *group, off uint64, now int64) (*block.Block, uint32, error) {
	l := leftBehind{from: off}
	return l.next(gs, g, now)
}

// leftBehind iterates in log order over the messages that firstSkipped finds. It caches each deployment's first message, because there may be
// thousands of deployments and each step changes only one of them.
type leftBehind struct {
	from  uint64
	heads []behindHead // sorted by offset; valid once known is set
	known bool
}

// behindHead is a deployment's first skipped message.
type behindHead struct {
	off, dep uint64
	b        *block.Block
	i        uint32
}

// next returns the next message, or nil. The caller must have moved the cursor past the previous one.
func (l *leftBehind) next(gs *groupState, g *group, now int64) (*block.Block, uint32, error) {
	var look []uint64
	if !l.known {
		look, l.known = order.SortedKeys(g.parts), true
	} else if len(l.heads) > 0 {
		look, l.heads = []uint64{l.heads[0].dep}, l.heads[1:]
	}
	for _, dep := range look {
		p := g.parts[dep]
		if !p.behind() {
			continue
		}
		b, i, err := firstUndeliveredFrom(gs, g, dep, l.from, p.end(), now)
		if err != nil {
			return nil, 0, err
		}
		if b != nil {
			l.heads = append(l.heads, behindHead{b.Base + uint64(i), dep, b, i})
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
func (g *group) passBehind(first *block.Block, at uint32) {
	for dep, p := range g.parts {
		if !p.behind() {
			continue
		}
		end := p.end()
		if first != nil {
			end = min(end, first.Base+uint64(at))
		}
		g.pass(dep, p, end)
	}
}

// recheckWaiters schedules the group's long polls to be rechecked at the end of the current log entry.
func (gs *groupState) recheckWaiters(g *group) {
	if gs.Effects != nil && g.touched != gs.Index {
		g.touched = gs.Index
		gs.touched = append(gs.touched, g)
	}
}

// recheckWaitersAt schedules the group's long polls to be rechecked when cluster time reaches at.
func (gs *groupState) recheckWaitersAt(g *group, at int64) {
	if at < g.armed {
		g.armed = at
		gs.due.Push(order.Timer{At: at, Off: g.number})
	}
}

// reportDeliverable adds to Effects the groups whose long polls on this node can now be served, and those whose next due time has moved earlier.
func reportDeliverable(gs *groupState) error {
	if gs.Effects == nil {
		return nil
	}
	now := gs.Stamp.Cluster
	for len(gs.due) > 0 && gs.due[0].At <= now {
		if g := gs.groups[gs.due[0].Off]; g != nil && g.armed == gs.due[0].At {
			g.armed = order.Never
			gs.recheckWaiters(g)
		}
		gs.due.Pop()
	}
	for _, g := range gs.touched {
		if !g.parked {
			continue
		}
		g.fold(now, math.MaxInt)
		pruneWaits(gs.Store, g)
		for _, d := range g.waiting() {
			var ok bool
			var err error
			if d == "" {
				ok, err = readable(gs, g, now, true)
			} else {
				ok, err = deliverable(gs, g, d, now, true)
			}
			if err != nil {
				return err
			}
			if ok {
				gs.Effects.Deliverable = g.appendRefs(gs.Effects.Deliverable, d)
			}
		}
		at, err := nextEvent(gs, g, now, true)
		if err != nil {
			return err
		}
		gs.recheckWaitersAt(g, at)
		if g.told <= now {
			g.told = order.Never // the last reported due time has passed
		}
		if at < g.told {
			g.told = at
			for _, d := range order.SortedKeys(g.waits) {
				gs.Effects.Due = g.appendRefs(gs.Effects.Due, d)
			}
		}
	}
	return nil
}

// deliverable reports whether a receive without a concurrency limit would get a message at now. deployed, if not empty, restricts it to
// that deployment.
func deliverable(gs *groupState, g *group, deployed string, now int64, apply bool) (bool, error) {
	if g.paused() {
		return false, nil
	}
	if byKey(&g.settings) {
		return deliverableKeyed(gs, g, proto.Deployment(deployed), now), nil
	}
	if gs.hasRoom(g) {
		var b *block.Block
		var i uint32
		var err error
		if deployed == "" {
			if g.behind > 0 {
				b, i, err = firstSkipped(gs, g, 0, now)
			}
			if b == nil && err == nil {
				b, i, err = firstUndelivered(gs.Topics, g, g.next, now, apply)
			}
		} else {
			b, i, err = firstUndeliveredOf(gs, g, proto.Deployment(deployed), order.Endless, now)
		}
		if err != nil {
			return false, err
		}
		if b != nil && g.held(b, i) <= now {
			return true, nil
		}
	}
	if !gs.hasRoomForRetry(g) {
		return g.nextRoom() <= now, nil
	}
	if deployed != "" {
		_, l := g.retryOf(proto.Deployment(deployed))
		return l != nil || g.nextEvent() <= now, nil
	}
	_, l := g.retry()
	return l != nil || g.nextEvent() <= now, nil
}

// readable reports whether XREADGROUP would return a message. It checks for redeliveries first, because the search for a new message would
// have to scan past all of them.
func readable(gs *groupState, g *group, now int64, apply bool) (bool, error) {
	if ok, err := hasRedelivery(gs.Topics, g, now, apply); ok || err != nil {
		return ok, err
	}
	return deliverable(gs, g, "", now, apply)
}

// hasRedelivery reports whether XREADGROUP would redeliver a pending entry that lies ahead of the group's cursor, as happens after XGROUP SETID
// to an earlier ID.
func hasRedelivery(ts *topic.Set, g *group, now int64, apply bool) (bool, error) {
	if g.ahead == 0 || g.behind > 0 || g.paused() || byKey(&g.settings) { // skipped messages of formerly excluded deployments come first, and may be delayed
		return false, nil
	}
	b, i, err := firstUnread(ts, g, g.next, now, true, apply)
	// A new message found here is not a redelivery, and blocks those after it. If the scan stopped at its limit, report true so that a read
	// continues it.
	return b != nil && (g.skips(b, i) > 0 || g.find(b.Base+uint64(i)) != nil), err
}

// inflightAtMost returns the number of live leases at now. It scans them only if a lease end or expiry is due, and otherwise uses the
// counter.
func (g *group) inflightAtMost(now int64) int {
	if g.nextRoom() <= now {
		return g.inflightAt(now)
	}
	return g.inflight
}
