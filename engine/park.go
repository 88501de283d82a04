package engine

import (
	"cmp"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
)

// tryWait implements Engine.Park.
func tryWait(gs *group.Set, r *proto.Receive, now proto.Stamp, register func()) (parked bool, err error) {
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
		g := group.Of(gs.Topics.ByName[r.Topic]).ByName[r.Group]
		if proto.ProbeOf(r).Consumer != "" {
			addWaiter(gs, g, "")
		} else {
			addWaiter(gs, g, g.DeploymentOrDefault(r.Deployment))
		}
		for _, topic := range proto.ProbeOf(r).Others {
			addWaiter(gs, group.Of(gs.Topics.ByName[topic]).ByName[r.Group], "")
		}
	}
	return true, nil
}

// seenEvery is how often, in milliseconds, an empty read refreshes a consumer's last-seen time. Applications delete consumers that look
// idle, along with their pending entries.
const seenEvery = 60_000

// canWait reports whether a receive may wait for its group of a topic: the group exists, and nothing is deliverable.
func canWait(gs *group.Set, r *proto.Receive, topic string, now proto.Stamp) (bool, error) {
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[r.Group] == nil {
		return false, nil
	}
	g := group.Of(t).ByName[r.Group]
	if proto.ProbeOf(r).Consumer != "" {
		c := g.Consumers[proto.ProbeOf(r).Consumer]
		if c == nil || group.ByKey(&g.Settings) && proto.ProbeOf(r).Claim == nil {
			return false, nil // Apply must create the consumer or return an error
		}
		if now.Wall-c.Seen >= seenEvery {
			return false, nil // let Apply refresh the consumer's last-seen time
		}
		c.Polled = now.Wall
	}
	held := g.Live
	if gs.Level >= feature.Level3 {
		held = g.Inflight
	}
	if proto.ProbeOf(r).Claim == nil && !r.Park && held >= gs.UnsettledLimit(g) {
		return false, nil // the group is at its limit: Apply returns that error
	}
	at := max(now.Cluster, gs.Stamp.Cluster)
	if proto.ProbeOf(r).Claim != nil {
		return claimsNothing(gs, g, proto.ProbeOf(r).Claim, at), nil
	}
	if proto.ProbeOf(r).Consumer != "" { // XREADGROUP ignores the group's deployment and concurrency limit
		ok, err := readable(gs, g, at, false)
		if ok || err != nil || gs.HasRoom(g) || g.Paused() {
			return !ok && err == nil, err
		}
		b, _, err := firstUndelivered(gs.Topics, g, g.Next, at, false)
		return b == nil, err // if a message exists but the group is full, Apply reports that and parks the read
	}
	if most := g.Concurrency(r.MaxConcurrency); most <= 0 || g.LiveLeases(at) < most {
		ok, err := deliverable(gs, g, g.DeploymentOrDefault(r.Deployment), at, false)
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
func claimsNothing(gs *group.Set, g *group.Group, c *proto.StreamAutoClaim, now int64) bool {
	_, scan := proto.AutoClaimBounds(c)
	nothing := true
	g.EachFrom(c.Start, nil, now, func(off uint64, l *group.Lease) bool {
		nothing = scan > 0 && !g.Topic.Removed(off) && !gs.Claimable(l, c.MinIdle, now)
		scan--
		return nothing
	})
	return nothing
}

// nextDue implements Engine.NextDue.
func nextDue(gs *group.Set, topic, groupName string) (cluster int64, ok bool) {
	gs.Mu.Lock()
	defer gs.Mu.Unlock()
	defer gs.RecoverPageFault(nil)
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[groupName] == nil {
		return 0, false
	}
	g := group.Of(t).ByName[groupName]
	g.Fold(gs.Stamp.Cluster, math.MaxInt)
	at, err := nextEvent(gs, g, gs.Stamp.Cluster, false)
	if err != nil {
		gs.Fail(err)
		return 0, false
	}
	g.ReportedDue = at
	return g.ReportedDue, g.ReportedDue != order.Never
}

// addWaiter records that long polls on this node wait for the group and deployment.
func addWaiter(gs *group.Set, g *group.Group, deployment string) {
	if g.Waits == nil {
		g.Waits = make(map[string]uint64)
	}
	g.Waits[deployment] = gs.Index
	if !g.HasWaiters {
		g.HasWaiters = true
		group.Of(g.Topic).Waiting = append(group.Of(g.Topic).Waiting, g)
	}
	if gs.Applying {
		gs.RecheckWaiters(g)
	} else {
		g.Fold(gs.Stamp.Cluster, math.MaxInt)
		at, err := nextEvent(gs, g, gs.Stamp.Cluster, false)
		if err != nil {
			gs.Fail(err)
			return
		}
		gs.RecheckWaitersAt(g, at)
	}
}

// nextEvent returns the next time at which a lease, retry or expiry of the group is due, or a message held back by a delay becomes
// deliverable.
func nextEvent(gs *group.Set, g *group.Group, now int64, apply bool) (int64, error) {
	at := g.NextEvent()
	if gs.Limit.Full && g.Counted() >= gs.Limit.Allowance {
		at = min(at, now+group.FullRecheckInterval)
	}
	if group.ByKey(&g.Settings) {
		return min(at, nextKeyed(gs, g, now)), nil
	}
	if g.Settings.NotBefore <= now && g.Settings.InitialDelay == 0 {
		return at, nil
	}
	held := func(b *block.Block, i uint32, err error) error {
		if err == nil && b != nil {
			if h := g.Held(b, i); h > now {
				at = min(at, h)
			}
		}
		return err
	}
	if err := held(firstUndelivered(gs.Topics, g, g.Next, now, apply)); err != nil {
		return 0, err
	}
	if g.Behind > 0 {
		if err := held(firstSkipped(gs, g, 0, now)); err != nil {
			return 0, err
		}
	}
	for _, d := range order.SortedKeys(g.Waits) {
		if d == "" {
			continue
		}
		if err := held(firstUndeliveredOf(gs, g, proto.Deployment(d), order.Endless, now)); err != nil {
			return 0, err
		}
	}
	return at, nil
}

// firstUndelivered returns the first live, undelivered message at or after off, or nil. The scan is bounded: after skipping too many excluded or
// already delivered messages it returns the next one regardless, and a receive continues from there.
func firstUndelivered(ts *topic.Set, g *group.Group, off uint64, now int64, apply bool) (*block.Block, uint32, error) {
	return firstUnread(ts, g, off, now, false, apply)
}

// firstUnread implements fresh. With pending set, it also returns delivered messages that XREADGROUP would redeliver.
func firstUnread(ts *topic.Set, g *group.Group, off uint64, now int64, pending, apply bool) (*block.Block, uint32, error) {
	for looks, skips := group.SkipsMax, ts.ScanLimit(); ; skips-- {
		b, i, err := ts.FirstLive(g.Topic, g.Cur, off, now, apply)
		if err != nil || b == nil {
			return nil, 0, err
		}
		off = b.Base + uint64(i)
		if n := g.Skips(b, i); n > 0 {
			if looks--; looks == 0 {
				return b, i, nil
			}
			off += uint64(n)
			continue
		}
		var l *group.Lease
		if g.Ahead > 0 {
			l = g.Find(off)
		}
		if (l == nil || pending && !l.SkippedByRead(now)) && proto.Less(g.Pos, b.StreamOf(i)) || skips <= 0 {
			return b, i, nil
		}
		off++
	}
}

// waitsKept is the number of awaited deployments above which pruneWaits prunes a group's list.
const waitsKept = 16

// pruneWaits drops the deployments that no long poll waits for any more. It keeps those added by the current log entry, whose waiters are
// not registered yet.
func pruneWaits(st *store.Store, g *group.Group) {
	if len(g.Waits) <= waitsKept || st.Effects.Waits == nil {
		return
	}
	for d, at := range g.Waits {
		if d != "" && at < st.Index && !slices.ContainsFunc(g.AppendRefs(nil, d), st.Effects.Waits) {
			delete(g.Waits, d)
		}
	}
}

// firstUndeliveredOf returns the first live, undelivered message of a deployment below offset end. Like fresh, its scan is bounded.
func firstUndeliveredOf(gs *group.Set, g *group.Group, dep, end uint64, now int64) (*block.Block, uint32, error) {
	return firstUndeliveredWithin(gs, g, dep, 0, end, gs.ScanLimit(), now)
}

func firstUndeliveredFrom(gs *group.Set, g *group.Group, dep, off, end uint64, now int64) (*block.Block, uint32, error) {
	return firstUndeliveredWithin(gs, g, dep, off, end, math.MaxInt, now)
}

// firstUndeliveredWithin returns the first live, undelivered message of a deployment in [off, end). After skipping skips delivered messages it returns
// the next one regardless.
func firstUndeliveredWithin(gs *group.Set, g *group.Group, dep, off, end uint64, skips int, now int64) (*block.Block, uint32, error) {
	for ; ; off, skips = off+1, skips-1 {
		b, i, after, err := gs.UnreadOf(g, dep, off, now)
		if err != nil || b == nil {
			return nil, 0, err
		}
		if off = b.Base + uint64(i); off >= end {
			return nil, 0, nil
		}
		if g.Find(off) == nil && proto.Less(after, b.StreamOf(i)) || skips <= 0 {
			return b, i, nil
		}
	}
}

// firstSkipped returns the first message at or after off that the group's cursor skipped while its deployment was excluded, or nil.
func firstSkipped(gs *group.Set, g *group.Group, off uint64, now int64) (*block.Block, uint32, error) {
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
func (l *leftBehind) next(gs *group.Set, g *group.Group, now int64) (*block.Block, uint32, error) {
	var look []uint64
	if !l.known {
		look, l.known = order.SortedKeys(g.Parts), true
	} else if len(l.heads) > 0 {
		look, l.heads = []uint64{l.heads[0].dep}, l.heads[1:]
	}
	for _, dep := range look {
		p := g.Parts[dep]
		if !p.Behind() {
			continue
		}
		b, i, err := firstUndeliveredFrom(gs, g, dep, l.from, p.End(), now)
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

// reportDeliverable adds to Effects the groups whose long polls on this node can now be served, and those whose next due time has moved earlier.
func reportDeliverable(gs *group.Set) error {
	if gs.Effects == nil {
		return nil
	}
	now := gs.Stamp.Cluster
	for len(gs.Due) > 0 && gs.Due[0].At <= now {
		if g := gs.All[gs.Due[0].Off]; g != nil && g.ScheduledDue == gs.Due[0].At {
			g.ScheduledDue = order.Never
			gs.RecheckWaiters(g)
		}
		gs.Due.Pop()
	}
	for _, g := range gs.Touched {
		if !g.HasWaiters {
			continue
		}
		g.Fold(now, math.MaxInt)
		pruneWaits(gs.Store, g)
		for _, d := range g.AwaitedDeployments() {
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
				gs.Effects.Deliverable = g.AppendRefs(gs.Effects.Deliverable, d)
			}
		}
		at, err := nextEvent(gs, g, now, true)
		if err != nil {
			return err
		}
		gs.RecheckWaitersAt(g, at)
		if g.ReportedDue <= now {
			g.ReportedDue = order.Never // the last reported due time has passed
		}
		if at < g.ReportedDue {
			g.ReportedDue = at
			for _, d := range order.SortedKeys(g.Waits) {
				gs.Effects.Due = g.AppendRefs(gs.Effects.Due, d)
			}
		}
	}
	return nil
}

// deliverable reports whether a receive without a concurrency limit would get a message at now. deployed, if not empty, restricts it to
// that deployment.
func deliverable(gs *group.Set, g *group.Group, deployed string, now int64, apply bool) (bool, error) {
	if g.Paused() {
		return false, nil
	}
	if group.ByKey(&g.Settings) {
		return deliverableKeyed(gs, g, proto.Deployment(deployed), now), nil
	}
	if gs.HasRoom(g) {
		var b *block.Block
		var i uint32
		var err error
		if deployed == "" {
			if g.Behind > 0 {
				b, i, err = firstSkipped(gs, g, 0, now)
			}
			if b == nil && err == nil {
				b, i, err = firstUndelivered(gs.Topics, g, g.Next, now, apply)
			}
		} else {
			b, i, err = firstUndeliveredOf(gs, g, proto.Deployment(deployed), order.Endless, now)
		}
		if err != nil {
			return false, err
		}
		if b != nil && g.Held(b, i) <= now {
			return true, nil
		}
	}
	if !gs.HasRoomForRetry(g) {
		return g.NextRoom() <= now, nil
	}
	if deployed != "" {
		_, l := g.RetryOf(proto.Deployment(deployed))
		return l != nil || g.NextEvent() <= now, nil
	}
	_, l := g.Retry()
	return l != nil || g.NextEvent() <= now, nil
}

// readable reports whether XREADGROUP would return a message. It checks for redeliveries first, because the search for a new message would
// have to scan past all of them.
func readable(gs *group.Set, g *group.Group, now int64, apply bool) (bool, error) {
	if ok, err := hasRedelivery(gs.Topics, g, now, apply); ok || err != nil {
		return ok, err
	}
	return deliverable(gs, g, "", now, apply)
}

// hasRedelivery reports whether XREADGROUP would redeliver a pending entry that lies ahead of the group's cursor, as happens after XGROUP SETID
// to an earlier ID.
func hasRedelivery(ts *topic.Set, g *group.Group, now int64, apply bool) (bool, error) {
	if g.Ahead == 0 || g.Behind > 0 || g.Paused() || group.ByKey(&g.Settings) { // skipped messages of formerly excluded deployments come first, and may be delayed
		return false, nil
	}
	b, i, err := firstUnread(ts, g, g.Next, now, true, apply)
	// A new message found here is not a redelivery, and blocks those after it. If the scan stopped at its limit, report true so that a read
	// continues it.
	return b != nil && (g.Skips(b, i) > 0 || g.Find(b.Base+uint64(i)) != nil), err
}
