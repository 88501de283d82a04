package group

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// DeadLetters is the part of a group that gives up on messages, and keeps them as dead letters or counts them as lost.
//
// A message is spent when the lease of its last allowed delivery has run out, and out of time when it expires in a
// group that keeps it. Nothing is written at that moment: the state follows from the times, the count and the settings,
// and a later fold parks the message. Rows and hashes show it parked already, so replicas that fold at different times
// are equal. The group is folded before its settings change.
type DeadLetters struct {
	g *Group
	// parking is nil unless the group parks messages that expire undelivered: see parking.go.
	parking *parking
	// announces is set if the group has a deadLetterTopic. The engine cannot publish a notice itself, because replicas
	// fold at different times. So a new dead letter is unannounced until a relay proposes proto.Announced.
	announces bool
}

func (d *DeadLetters) policy(m *life.Message) retryPolicy {
	p, pushed := d.g.Policies.of(m.Dep())
	if d.parking == nil {
		return p
	}
	if !pushed {
		f, ok := d.parking.formerOf(m.Dep())
		if !ok || m.DeliveredAt() > f.deletedAt {
			return p
		}
		p.park, p.parkedRetention = settings.On, f.retention
	}
	// The messages that probes use up during an outage must last as long as the untried ones.
	if !d.g.Rules().KeepsDeadLettersByDefault {
		p.parkedRetention = cmp.Or(p.parkedRetention, deadLetterRetention)
	}
	return p
}

// Exhausted reports whether a pending message has used all its deliveries, or is cancelled.
func (d *DeadLetters) Exhausted(m *life.Message) bool {
	p, _ := d.g.Policies.of(m.Dep())
	return p.maxDeliveries > 0 && m.Used() >= p.maxDeliveries || m.Cancelled()
}

// hasOneLeft reports whether a message's next delivery is its last.
func (d *DeadLetters) hasOneLeft(m *life.Message) bool {
	p, _ := d.g.Policies.of(m.Dep())
	return p.maxDeliveries > 0 && m.Used() >= p.maxDeliveries-1
}

func (d *DeadLetters) parksUnder(p retryPolicy) bool { return settings.Parks(d.g.Rules(), p.park) }

// Enabled reports whether one of the group's policies keeps dead letters.
func (d *DeadLetters) Enabled() bool {
	g := d.g
	return d.parksUnder(policyOf(&g.Settings)) || g.Rules().KeepsDeadLettersByDefault && d.parksUnder(g.Policies.others)
}

// parks reports whether a message's policy keeps it. One that nobody has received since its redrive is always kept:
// the subscription whose policy parked it may be gone.
func (d *DeadLetters) parks(m *life.Message) bool {
	return d.parksUnder(d.policy(m)) || m.Redriven() != life.NotRedriven && m.Used() == 0
}

// keeps reports whether a message becomes a dead letter when the group gives up. A deleted one does not, since it could
// be neither shown nor redriven.
func (d *DeadLetters) keeps(off uint64, m *life.Message) bool {
	return !m.Cancelled() && d.parks(m) && !(d.g.Rules().DeletionEndsDeadLetters && d.g.Topic.Removed(off))
}

// parksOnExpiry reports whether some pending messages may become dead letters when they expire.
func (d *DeadLetters) parksOnExpiry() bool {
	g := d.g
	return g.Settings.Park == settings.On && g.Rules().ParksFailedOnExpiry || g.Unacked.MayHaveRedriven() || d.parking != nil
}

// MayRetain reports whether a fold may make dead letters that outlive their messages.
func (d *DeadLetters) MayRetain() bool {
	return d.g.Unacked.Len() > 0 && (d.parksOnExpiry() || d.Enabled() && d.g.Settings.ParkedRetention > 0)
}

// promise returns the time by which message i of b was promised to be deleted, or 0. The promise is the retention that
// its sender named, or else the topic's maximum.
func (d *DeadLetters) promise(b *block.Block, i uint32) int64 {
	switch most := d.g.Topic.Settings.RetentionMax; {
	case b.RetentionAt(i).Named():
		return b.Expiry(i)
	case most == 0 || !d.g.Rules().KeepsDeadLettersByDefault || b.Expiry(i) == order.Never:
		return 0
	case b.Refs != nil && d.g.Rules().MaximumCountsFromDue:
		return max(b.Expiry(i), b.Ref(i).Due+most.Milliseconds())
	default:
		return max(b.Expiry(i), b.PublishedAt(i)+most.Milliseconds())
	}
}

// spent reports whether the lease of a message's last delivery has run out by now, and before the message expired.
func (d *DeadLetters) spent(off uint64, m *life.Message, now int64) bool {
	return m.HasLease() && m.Deadline() <= now && m.Deadline() < m.Expiry() && d.Exhausted(m) &&
		!d.g.Cleanup.awaitsLimit(off, m)
}

// outOfTime reports whether a pending message expires by the given time, and then becomes a dead letter.
func (d *DeadLetters) outOfTime(off uint64, m *life.Message, at int64) bool {
	if m.Expiry() > at || !m.Pending() || !d.parksOnExpiry() {
		return false
	}
	evenUntried := d.parking != nil || m.Redriven() != life.NotRedriven && d.g.Rules().ParksUndelivered
	return (m.Attempts() > 0 || evenUntried) && d.keeps(off, m) &&
		(m.DeleteBy() == 0 || m.DeleteBy() > m.Expiry() || d.policy(m).insists())
}

// parksBefore reports whether a message would become a dead letter before a delivery at the given time.
func (d *DeadLetters) parksBefore(off uint64, m *life.Message, at int64) bool {
	return d.outOfTime(off, m, at) || m.Expiry() <= at && d.g.Rules().KeepsDeadLettersByDefault && d.keeps(off, m)
}

// terms returns those on which a pending message becomes a dead letter as of a time.
func (d *DeadLetters) terms(m *life.Message, at int64, why proto.ParkReason) life.Parking {
	rules, policy := d.g.Rules(), d.policy(m)
	p := life.Parking{At: at, Reason: why, Notice: d.announces, LateResult: rules.AcceptsLateResults}
	if rules.KeepsDeadLettersByDefault || policy.parkedRetention > 0 || d.announces || why == proto.ParkExpired ||
		why == proto.ParkRejected && rules.KeepsRejected {
		p.KeepUntil = policy.keptUntil(at, m.DeleteBy())
	}
	return p
}

// lossOnGiveUp returns the reason for a message that the group gives up and does not keep. Replicas do that at
// different times, so the result must not depend on the time.
func (d *DeadLetters) lossOnGiveUp(m *life.Message) proto.LossReason {
	switch {
	case m.Cancelled():
		return proto.NotLost
	case d.parks(m):
		return proto.LostDeadLetterExpired
	}
	return proto.LostMaxDeliveries
}

// GiveUp makes a pending message a dead letter now, or counts it as lost.
func (d *DeadLetters) GiveUp(off uint64, m *life.Message, why proto.ParkReason) {
	d.giveUp(off, m, d.g.now(), d.g.now(), why)
}

// giveUp is GiveUp as of an earlier time, at.
func (d *DeadLetters) giveUp(off uint64, m *life.Message, at, now int64, why proto.ParkReason) {
	g := d.g
	if !d.keeps(off, m) {
		g.Leases.leave(off, m, at, d.lossOnGiveUp(m), m.Expiry() > now && !g.Cursors.Passed(off, m.Dep()))
		return
	}
	terms := d.terms(m, at, why)
	if max(m.Expiry(), terms.KeepUntil) <= now {
		g.Leases.leave(off, m, at, d.lossOnGiveUp(m), false)
		return
	}
	g.Unacked.Apply(off, m, m.Park(terms))
	if !m.ErrorIsCurrent() {
		g.Unacked.SetLastError(off, nil)
	}
}

// giveUpOrExpire is the part of a fold that ends a message or parks it.
func (d *DeadLetters) giveUpOrExpire(off uint64, m *life.Message, now int64) bool {
	switch {
	case d.spent(off, m, now):
		d.giveUp(off, m, m.Deadline(), now, proto.ParkLeaseExpired)
	case d.outOfTime(off, m, now):
		d.giveUp(off, m, m.Expiry(), now, proto.ParkExpired)
	case m.Expiry() <= now:
		d.g.Leases.Remove(off, m, m.Kind().LossOnExpiry())
	default:
		return false
	}
	return true
}

// view returns a copy of a message as giveUpOrExpire would leave it, and false if that would remove it.
func (d *DeadLetters) view(off uint64, m *life.Message, now int64) (life.Message, bool) {
	v := *m
	switch {
	case !d.spent(off, m, now):
		if d.outOfTime(off, m, now) {
			v.Park(d.terms(m, m.Expiry(), proto.ParkExpired))
		}
	case d.keeps(off, m):
		v.Park(d.terms(m, m.Deadline(), proto.ParkLeaseExpired))
	case d.g.Cursors.Passed(off, m.Dep()):
		return v, false
	default:
		v.Finish()
	}
	return v, v.Expiry() > now
}

// applyPolicies gives up on the waiting messages to which new policies leave no delivery. In a large group it leaves
// that to a cleanup.
func (d *DeadLetters) applyPolicies(old *Policies) {
	g, fewest := d.g, d.g.Policies.fewest
	if g.Cleanup.Active() || g.Cleanup.needsSteps(g.Unacked.Pending()-g.Unacked.Inflight()) {
		if g.Policies.stricterThan(old) {
			g.Cleanup.begin().loweredAt = g.now()
		}
		g.Unacked.Refold(g.now(), 0)
		return
	}
	g.Unacked.Refold(g.now(), fewest)
	if !g.Rules().LowerLimitEndsRetries || fewest == 0 {
		return
	}
	for c := range g.Unacked.Chunks() {
		if c.Evicted() && c.Summary().UsedByReleased < fewest {
			continue
		}
		c.Each(func(off uint64, m *life.Message) {
			if m.AwaitsRetry() && d.Exhausted(m) {
				d.GiveUp(off, m, proto.ParkReleased)
			}
		})
	}
}

// applyLimit is a cleanup's applyPolicies for one message.
func (d *DeadLetters) applyLimit(off uint64, m *life.Message) {
	switch {
	case !d.Exhausted(m):
	case m.AwaitsRetry():
		d.GiveUp(off, m, proto.ParkReleased)
	case m.HasLease() && !m.Running():
		d.giveUp(off, m, m.Deadline(), d.g.now(), proto.ParkLeaseExpired)
	}
}

// MayReject reports whether Reject would keep the message as a dead letter.
func (d *DeadLetters) MayReject(off uint64, m *life.Message) bool {
	return d.keeps(off, m) && !d.g.Cleanup.awaitsSeek(off)
}

// Reject ends a lease with a final error, and makes the message a dead letter.
func (d *DeadLetters) Reject(off uint64, m *life.Message, text []byte) {
	g := d.g
	m.HandlerReturns()
	g.Unacked.SetLastError(off, text)
	d.GiveUp(off, m, proto.ParkRejected)
	g.set.Drops.note(g, off)
}

// SettleLate applies a delivery's result to the unsettled dead letter that awaits it: an acknowledgement removes the
// dead letter, and a release records the error.
//
// A backlog that has reached its retention delivers each message just before it expires, so the message becomes a dead
// letter while its handler runs. The result has no deadline, because a lease cannot be extended past the expiry.
func (d *DeadLetters) SettleLate(off uint64, m *life.Message, v *proto.SettleView) errs.Code {
	switch g := d.g; {
	case v.Op == proto.Acknowledge, v.Op == proto.AcknowledgeCoalesced:
		g.Leases.acknowledgeOne(off, m)
	case v.Op == proto.Release, v.Op == proto.Postpone, v.Op == proto.Reject, v.Op == proto.Snooze, v.Op == proto.Interrupt,
		v.Op == proto.Return, v.Op == proto.Extend && v.Visibility == 0:
		g.Unacked.SetLastError(off, v.Reason)
		g.Unacked.Apply(off, m, m.FailLate())
	default:
		return errs.NotInFlight
	}
	return errs.OK
}

// ExpiredForConsumers reports whether a message is a settled dead letter that has outlived its retention. A consumer
// cannot tell it from a message that was deleted.
func (d *DeadLetters) ExpiredForConsumers(off uint64, m *life.Message) bool {
	return m.State() == life.DeadLetter && d.g.Rules().KeepsDeadLettersByDefault && d.g.Audit().outlivesMessage(off, m)
}

// Redrive makes a dead letter deliverable at the given time, with a new allowance of deliveries.
func (d *DeadLetters) Redrive(off uint64, m *life.Message, at int64) {
	g := d.g
	g.assertClean()
	epoch, how := m.Epoch(), life.NotRedriven
	if d.announces { // the epoch names a parking, and the message can be parked again without a delivery
		epoch = g.Leases.nextEpoch()
	}
	if g.Rules().RedriveRestarts {
		how = life.Restarted
	} else if g.Rules().RemembersRedrive {
		how = life.Resumed
	}
	g.Leases.recordAction(off, m, proto.NotLost)
	g.Unacked.Apply(off, m, m.Redrive(how, epoch, at))
}

// Drop counts a dead letter as lost.
func (d *DeadLetters) Drop(off uint64, m *life.Message) {
	g := d.g
	g.assertClean()
	if g.Rules().DropCountsAsAcknowledged {
		g.Leases.acked++
	}
	g.Leases.recordAction(off, m, proto.LostDropped)
	g.Leases.end(off, m, proto.LostDropped)
}

// MarkAnnounced records the notice of a dead letter. It does nothing if the message was redriven or removed since.
func (d *DeadLetters) MarkAnnounced(r proto.Receipt) {
	g := d.g
	g.Unacked.AssertFolded()
	if r.Group != g.Inc {
		return
	}
	if m := g.Unacked.Find(r.Offset); m != nil && m.Unannounced() && m.Epoch() == r.Epoch {
		g.Unacked.Apply(r.Offset, m, m.Announce())
	}
}

// Retains reports whether a group has the message at off as a dead letter that outlives its retention.
func Retains(t *topic.Topic, off uint64) bool {
	if t.Removed(off) {
		return false
	}
	for _, g := range Of(t).ByName {
		if g.Unacked.Retained().Has(off) {
			return true
		}
	}
	return false
}

// LoseDeadLetters removes the dead letters that have outlived a message, for a reason, and reports whether there were any.
// The topic's groups must be folded.
func (gs *Set) LoseDeadLetters(t *topic.Topic, id proto.MessageID, why proto.LossReason) (bool, error) {
	if !gs.Store.Rules().RemovesDamagedDeadLetters {
		return false, nil
	}
	off, found, err := gs.Topics.OffsetOf(t, id)
	if !found || err != nil || !Retains(t, off) {
		return false, err
	}
	for _, g := range Of(t).Sorted() {
		if g.Unacked.Retained().Has(off) {
			g.Leases.Remove(off, g.Unacked.Find(off), why)
			g.grow(24)
		}
	}
	return true, nil
}
