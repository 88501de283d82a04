package group

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// A retryPolicy says how often a message is delivered, and what happens to it after that.
type retryPolicy struct {
	maxDeliveries   uint32
	park            bool
	parkedRetention time.Duration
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
		if subscribers = settings.Resolve(&l.Own, &l.Override); len(subscribers) > 0 {
			p = retryPolicies{byDeployment: make(map[uint64]retryPolicy), others: policyOf(&l.Own), retiring: settings.Retiring(&l.Override)}
		}
	}
	var fewest uint64
	for i := range subscribers {
		s := &subscribers[i].Group
		if fewest = settings.Strictest(fewest, uint64(s.MaxDeliveries)); s.Deployment == "" {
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
		p.park, p.parkedRetention = true, f.retention
	}
	// The messages that probes use up during an outage must last as long as the untried ones.
	p.parkedRetention = cmp.Or(p.parkedRetention, expiredRetention)
	return p
}

// parks reports whether a message is kept as a dead letter when it is given up. One that nobody has
// received since its redrive always is: the subscription whose policy parked it may be gone.
func (g *Group) parks(l *Lease) bool {
	return g.policy(l).park || l.reason == wasRedriven && l.count == l.exempt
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
// they expire. Settings.Park is set if any policy parks.
func (g *Group) parksOnExpiry() bool {
	return g.Settings.Park && *g.level >= feature.Level5 || g.hasRedriven || g.parking != nil
}

// MayKeep reports whether Fold may create dead letters that outlive their messages.
func (g *Group) MayKeep() bool {
	return g.parksOnExpiry() || g.Settings.Park && g.Settings.ParkedRetention > 0
}
