package waiter

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// TryWait reports whether a receive would find nothing at now and can wait as a long poll. If so, it calls register and marks the
// groups as awaited, so that Effects reports the next deliverable message. With a nil register it only checks.
func TryWait(gs *group.Set, r *proto.Receive, now proto.Stamp, register func()) (parked bool, err error) {
	defer gs.Store.RecoverPageFault(&err)
	if err := gs.Store.Err(); err != nil {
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
			Add(gs, g, "")
		} else {
			Add(gs, g, g.DeploymentOrDefault(r.Deployment))
		}
		for _, topic := range proto.ProbeOf(r).Others {
			Add(gs, group.Of(gs.Topics.ByName[topic]).ByName[r.Group], "")
		}
	}
	return true, nil
}

// canWait reports whether a receive may wait for its group of a topic: the group exists, and nothing is deliverable.
func canWait(gs *group.Set, r *proto.Receive, topic string, now proto.Stamp) (bool, error) {
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[r.Group] == nil {
		return false, nil
	}
	g := group.Of(t).ByName[r.Group]
	if proto.ProbeOf(r).Consumer != "" {
		c := g.Consumers.Named(proto.ProbeOf(r).Consumer)
		if c == nil || g.Keyed() && proto.ProbeOf(r).Claim == nil {
			return false, nil // do not wait: the consumer does not exist, so Apply must create it or return an error
		}
		if !c.Poll(now.Wall) {
			return false, nil // do not wait: Apply must refresh the consumer's last-seen time
		}
	}
	if g.Deployments.SetsAside(0) && (proto.ProbeOf(r).Consumer != "" || g.Deployments.SetsAside(proto.Deployment(g.DeploymentOrDefault(r.Deployment)))) {
		return false, nil // do not wait: Apply may restore messages
	}
	if g.Busy() {
		return false, nil // do not wait: the leader holds the receive back
	}
	held := g.Unacked.Len()
	if g.Rules().LimitsOnlyLeases {
		held = g.Unacked.Inflight()
	}
	if proto.ProbeOf(r).Claim == nil && !r.Park && held >= g.Leases.Limit() {
		return false, nil // do not wait: the group is at its limit of unacknowledged messages, and Apply returns that error
	}
	at := max(now.Cluster, gs.Store.Stamp.Cluster)
	if proto.ProbeOf(r).Claim != nil {
		return claimsNothing(g, proto.ProbeOf(r).Claim, at), nil
	}
	throttled := g.Rates.NextToken() > at
	if proto.ProbeOf(r).Consumer != "" { // XREADGROUP ignores the group's deployment and concurrency limit
		if throttled {
			return true, nil
		}
		ok, err := readable(gs, g, at, false)
		if ok || err != nil || g.Leases.HasRoom() || g.Paused() {
			return !ok && err == nil, err
		}
		b, _, err := backlog.FirstUndelivered(gs.Topics, g, g.Cursors.Next(), at, false)
		// The group is at its limit of unacknowledged messages. Wait without a log entry only if there is no new message. Otherwise the
		// read must be applied, so that its result records the limit as the reason for waiting.
		return b == nil, err
	}
	if most := g.Concurrency(r.MaxConcurrency); most <= 0 || g.Unacked.LiveLeases(at) < most {
		if throttled {
			return true, nil
		}
		ok, err := deliverable(gs, g, g.DeploymentOrDefault(r.Deployment), at, false)
		if err != nil || ok {
			return false, err
		}
	} else if !r.Park {
		return false, nil // do not wait: the group is at its concurrency limit, and Apply returns that error
	}
	return true, nil
}

// claimsNothing reports whether an XAUTOCLAIM would scan to the end of the pending list without finding an entry to claim or a deleted one
// to drop.
func claimsNothing(g *group.Group, c *proto.StreamAutoClaim, now int64) bool {
	_, scan := proto.AutoClaimBounds(c)
	nothing := true
	g.Stream.Pending(now).Scan(c.Start, nil, 0).Each(func(off uint64, l *life.Message) bool {
		nothing = scan > 0 && !g.Topic.Removed(off) && !g.Stream.Claimable(l, c.MinIdle, now)
		scan--
		return nothing
	})
	return nothing
}

// NextDue returns the next cluster time at which a message of the group becomes deliverable or one of its leases ends.
func NextDue(gs *group.Set, topic, groupName string) (cluster int64, ok bool) {
	defer gs.Store.RecoverPageFault(nil)
	t := gs.Topics.ByName[topic]
	if t == nil || group.Of(t).ByName[groupName] == nil {
		return 0, false
	}
	g := group.Of(t).ByName[groupName]
	at, err := nextEvent(gs, g, gs.Store.Stamp.Cluster, false)
	if err != nil {
		gs.Store.Fail(err)
		return 0, false
	}
	g.Polls.ExpectWakeUp(at)
	return at, at != order.Never
}

// Add records that long polls on this node wait for the group and deployment.
func Add(gs *group.Set, g *group.Group, deployment string) {
	g.Polls.Add(deployment)
	if gs.Store.Applying {
		g.Polls.Recheck()
	} else {
		at, err := nextEvent(gs, g, gs.Store.Stamp.Cluster, false)
		if err != nil {
			gs.Store.Fail(err)
			return
		}
		g.Polls.RecheckAt(at)
	}
}

// nextEvent returns the next time at which a lease, retry or expiry of the group is due, or a message held back by a delay becomes
// deliverable.
func nextEvent(gs *group.Set, g *group.Group, now int64, apply bool) (int64, error) {
	if g.Busy() {
		return now + 1, nil
	}
	g.Fold()
	at, err := nextTimer(gs, g, now, apply)
	token := g.Rates.NextToken()
	if err != nil || token <= now {
		return at, err
	}
	// Nothing is delivered before the next token, and the token alone is no reason to wake: the leader would poll an empty group.
	for _, d := range g.Polls.Deployments() {
		if ok, err := awaitedReady(gs, g, d, now, apply); ok || err != nil {
			return token, err
		}
	}
	return max(at, token), nil
}

// awaitedReady reports whether the long polls for a deployment would get a message at now, if the group's rate allows it.
func awaitedReady(gs *group.Set, g *group.Group, deployment string, now int64, apply bool) (bool, error) {
	if deployment == "" {
		return readable(gs, g, now, apply)
	}
	return deliverable(gs, g, deployment, now, apply)
}

// nextTimer is nextEvent without regard to the group's rate.
func nextTimer(gs *group.Set, g *group.Group, now int64, apply bool) (int64, error) {
	at := g.Unacked.NextEvent()
	if gs.Limit.Full && g.Leases.Counted() >= gs.Limit.Allowance {
		at = min(at, now+group.FullRecheckInterval)
	}
	if g.Keyed() {
		return min(at, keyed.Next(gs, g, now)), nil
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
	if err := held(backlog.FirstUndelivered(gs.Topics, g, g.Cursors.Next(), now, apply)); err != nil {
		return 0, err
	}
	if g.Cursors.Behind() > 0 {
		if err := held(backlog.FirstSkipped(gs, g, 0, now)); err != nil {
			return 0, err
		}
	}
	for _, d := range order.SortedKeys(g.Polls.Waits) {
		if d == "" {
			continue
		}
		if err := held(backlog.FirstUndeliveredOf(gs, g, proto.Deployment(d), order.Endless, now)); err != nil {
			return 0, err
		}
	}
	return at, nil
}

// ReportDeliverable adds to Effects the groups whose long polls on this node can now be served, and those whose next due time has moved earlier.
func ReportDeliverable(gs *group.Set) error {
	if gs.Store.Effects == nil {
		return nil
	}
	now := gs.Store.Stamp.Cluster
	for _, g := range gs.GroupsToRecheck() {
		if !g.Polls.Any() {
			continue
		}
		if g.Busy() {
			g.Polls.ReportDue(now + 1)
			continue
		}
		g.Unacked.Fold(now, math.MaxInt)
		g.Polls.Prune()
		for _, d := range g.Polls.Deployments() {
			if g.Rates.NextToken() > now {
				break
			}
			ok, err := awaitedReady(gs, g, d, now, true)
			if err != nil {
				return err
			}
			if ok {
				gs.Store.Effects.Deliverable = g.Polls.AppendRefs(gs.Store.Effects.Deliverable, d)
			}
		}
		at, err := nextEvent(gs, g, now, true)
		if err != nil {
			return err
		}
		g.Polls.ReportDue(at)
	}
	return nil
}

// deliverable reports whether a receive without a concurrency limit would get a message at now. deployed, if not empty, restricts it to
// that deployment.
func deliverable(gs *group.Set, g *group.Group, deployed string, now int64, apply bool) (bool, error) {
	if g.Paused() {
		return false, nil
	}
	if g.Keyed() {
		return keyed.Deliverable(gs, g, proto.Deployment(deployed), now), nil
	}
	if g.Leases.HasRoom() {
		var b *block.Block
		var i uint32
		var err error
		if deployed == "" {
			if g.Cursors.Behind() > 0 {
				b, i, err = backlog.FirstSkipped(gs, g, 0, now)
			}
			if b == nil && err == nil {
				b, i, err = backlog.FirstUndelivered(gs.Topics, g, g.Cursors.Next(), now, apply)
			}
		} else {
			b, i, err = backlog.FirstUndeliveredOf(gs, g, proto.Deployment(deployed), order.Endless, now)
		}
		if err != nil {
			return false, err
		}
		if b != nil && g.Held(b, i) <= now {
			return true, nil
		}
	}
	if !g.Leases.HasRoomForRetry() {
		return g.Unacked.NextRoom() <= now, nil
	}
	if deployed != "" {
		_, l := g.Unacked.RetryOf(proto.Deployment(deployed))
		return l != nil || g.Unacked.NextEvent() <= now, nil
	}
	_, l := g.Unacked.Retry()
	return l != nil || g.Unacked.NextEvent() <= now, nil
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
	// Return false while a formerly excluded deployment has undelivered messages behind the cursor (cursor.Set.Behind). XREADGROUP delivers
	// those first, and they may not be due yet.
	if g.Unacked.Ahead() == 0 || g.Cursors.Behind() > 0 || g.Paused() || g.Keyed() {
		return false, nil
	}
	b, i, err := backlog.FirstUnread(ts, g, g.Cursors.Next(), now, true, apply)
	// Return true if the message found is pending, or if the scan stopped at its limit, so that a read continues the scan. Return false for
	// a message that was never delivered: it is no redelivery, and the messages after it must wait for it.
	return b != nil && (g.Cursors.Skips(b, i) > 0 || g.Unacked.Find(b.Base+uint64(i)) != nil), err
}
