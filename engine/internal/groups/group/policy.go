package group

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// A retryPolicy says how often a message is delivered, and what happens to it after that.
type retryPolicy struct {
	maxDeliveries   uint32
	park            settings.Choice
	parkedRetention time.Duration
}

// parksUnder reports whether a policy keeps dead letters.
func (g *Group) parksUnder(p retryPolicy) bool { return settings.Parks(*g.level, p.park) }

// insists reports whether a policy keeps dead letters beyond a promise to delete their messages.
func (p retryPolicy) insists() bool {
	return p.park == settings.On || p.park == settings.Unset && p.parkedRetention > 0
}

// promise returns the time by which message i of b was promised to be deleted, or 0. The promise is the retention that its
// sender named, or else the topic's maximum.
func (g *Group) promise(b *block.Block, i uint32) int64 {
	switch most := g.Topic.Settings.RetentionMax; {
	case b.RetentionAt(i).Named():
		return b.Expiry(i)
	case most == 0 || *g.level < feature.Level10 || b.Expiry(i) == order.Never:
		return 0
	default:
		return max(b.Expiry(i), b.PublishedAt(i)+most.Milliseconds())
	}
}

// keptUntil returns when a dead letter of a given time expires, if its message expires no later.
func (p retryPolicy) keptUntil(parkedAt, deleteBy int64) int64 {
	until := parkedAt + cmp.Or(p.parkedRetention, deadLetterRetention).Milliseconds()
	if deleteBy != 0 && !p.insists() {
		return min(until, deleteBy)
	}
	return until
}

func policyOf(s *proto.GroupSettings) retryPolicy {
	return retryPolicy{s.MaxDeliveries, s.Park, s.ParkedRetention}
}

// retryPolicies holds the policy of each deployment that has a push subscription, and that of all
// other messages. It is derived from the group's settings.
type retryPolicies struct {
	byDeployment map[uint64]retryPolicy
	others       retryPolicy
	// unpinned is set if a subscription without a deployment takes the other messages.
	unpinned bool
	// retiring is set if the group's route was removed, so that no other deployment will subscribe.
	retiring bool
	// fewest is the lowest limit on deliveries among them, or 0 if none has one.
	fewest uint32
}

// derive recomputes the retry policies and rate limits from Settings and Override.
func (g *Group) derive() {
	p := retryPolicies{others: policyOf(&g.Settings)}
	var subscribers []settings.Subscriber
	if l := g.Override.Layers; l != nil {
		subscribers = settings.Resolve(&l.Own, &l.Override)
		if len(subscribers) > 0 {
			p = retryPolicies{byDeployment: make(map[uint64]retryPolicy), others: policyOf(&l.Own), retiring: settings.Retiring(&l.Override)}
		}
	}
	var fewest uint64
	for i := range subscribers {
		s := &subscribers[i].Group
		fewest = settings.Strictest(fewest, uint64(s.MaxDeliveries))
		if s.Deployment == "" {
			p.others, p.unpinned = policyOf(s), true
		} else {
			p.byDeployment[proto.Deployment(s.Deployment)] = policyOf(s)
		}
	}
	p.fewest = uint32(settings.Strictest(fewest, uint64(p.others.maxDeliveries)))
	if p.retiring || g.policies.retiring {
		g.tellIndex(KeyIndex.PrecedenceChanged)
	}
	g.policies = p
	g.notices.enabled = settings.DeadLetterTopic(&g.Settings) != ""
	g.setRates()
	g.limit = g.limit.InBatches(settings.RateBatch(subscribers))
}

// stricterThan reports whether some message is allowed fewer deliveries than under other policies.
func (p *retryPolicies) stricterThan(old *retryPolicies) bool {
	limit := func(of *retryPolicies, dep uint64) uint32 {
		if own, pinned := of.byDeployment[dep]; pinned {
			return own.maxDeliveries
		}
		return of.others.maxDeliveries
	}
	deps := slices.Concat([]uint64{0}, order.SortedKeys(p.byDeployment), order.SortedKeys(old.byDeployment))
	return slices.ContainsFunc(deps, func(dep uint64) bool {
		now, was := limit(p, dep), limit(old, dep)
		return now > 0 && (was == 0 || now < was)
	})
}

// awaitsRetry reports whether a message was released, and is to be delivered again by itself.
func (l *Lease) awaitsRetry() bool {
	return l.state == Released && !l.coalesced && l.deadline != order.Never
}

// endExhaustedRetries gives up the released messages to which the policies leave no delivery. Below
// feature level 5 they still get the retry that they wait for.
func (g *Group) endExhaustedRetries(now int64) {
	if *g.level < feature.Level5 || g.policies.fewest == 0 {
		return
	}
	for c := range g.ChunksIn(0, order.Endless) {
		evicted := c.Evicted()
		if evicted && c.Summary.released < g.policies.fewest {
			continue
		}
		if evicted {
			g.pager.pageIn(c)
		}
		g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
			if l.awaitsRetry() && g.Exhausted(l) {
				g.Exhaust(off, l, now, proto.ParkReleased)
			}
		})
		if evicted {
			g.pager.evictIfOver(c)
		}
	}
}

func (g *Group) policy(l *Lease) retryPolicy {
	p, pushed := g.policies.byDeployment[l.dep]
	if !pushed {
		p, pushed = g.policies.others, g.policies.unpinned
	}
	if g.parking == nil {
		return p
	}
	if !pushed {
		f, ok := g.parking.formerOf(l.dep)
		if !ok || l.deliveredAt > f.deletedAt {
			return p
		}
		p.park, p.parkedRetention = settings.On, f.retention
	}
	if *g.level < feature.Level10 { // the messages that probes use up during an outage must last as long as the untried ones
		p.parkedRetention = cmp.Or(p.parkedRetention, deadLetterRetention)
	}
	return p
}

// parks reports whether a message is kept as a dead letter when it is given up. One that nobody has
// received since its redrive always is: the subscription whose policy parked it may be gone.
func (g *Group) parks(l *Lease) bool {
	return g.parksUnder(g.policy(l)) || l.redriven() && l.count == l.exempt
}

// pinned reports whether a deployment has a subscription of its own.
func (g *Group) pinned(dep uint64) bool {
	_, ok := g.policies.byDeployment[dep]
	return ok
}

// Yields reports whether a deployment's undelivered messages go last among those of an ordered key.
// They would otherwise block a subscription until its own messages expire.
func (g *Group) Yields(dep uint64) bool {
	return g.Stranded(dep) || g.policies.retiring && !g.pinned(dep)
}

// HasPinned reports whether some deployment has a subscription of its own.
func (g *Group) HasPinned() bool { return len(g.policies.byDeployment) > 0 }

// Unpushed reports whether the group has, or had, subscriptions, and none takes a deployment's messages.
func (g *Group) Unpushed(dep uint64) bool {
	if !g.Subscribed() {
		return g.Override.Revision > 0
	}
	return g.HasPinned() && !g.pinned(dep) && !g.policies.unpinned
}

// NoteReceive records who receives from the group. A subscription gives its ID.
func (g *Group) NoteReceive(by []byte) { g.polled = !bytes.HasPrefix(by, []byte("sub_")) }

// Abandoned reports whether the group's last subscription was deleted, and this node has seen no other
// consumer since.
func (g *Group) Abandoned() bool {
	return !g.Subscribed() && g.Override.Revision > 0 && !g.polled && len(g.Consumers) == 0
}

// Selects returns the filter for a query's deployment: one ID, settings.Unpinned, or "" for all.
func (g *Group) Selects(deployment string) func(dep uint64) bool {
	if deployment == settings.Unpinned {
		return func(dep uint64) bool { return !g.pinned(dep) && !g.Stranded(dep) }
	}
	only := proto.Deployment(deployment)
	return func(dep uint64) bool { return only == 0 || dep == only }
}

// parksOnExpiry reports whether some of the group's failed messages may become dead letters when
// they expire.
func (g *Group) parksOnExpiry() bool {
	return g.Settings.Park == settings.On && *g.level >= feature.Level5 || g.hasRedriven || g.parking != nil
}

// MayKeep reports whether Fold may create dead letters that outlive their messages.
func (g *Group) MayKeep() bool {
	return g.tracked > 0 && (g.parksOnExpiry() || g.Parks() && g.Settings.ParkedRetention > 0)
}

// Parks reports whether one of the group's policies keeps dead letters. Settings combines those of its subscriptions.
func (g *Group) Parks() bool {
	return g.parksUnder(policyOf(&g.Settings)) || *g.level >= feature.Level10 && g.parksUnder(g.policies.others)
}
