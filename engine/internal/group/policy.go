package group

import (
	"time"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/settings"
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
	// fewest is the lowest limit on deliveries among them, or 0 if none has one.
	fewest uint32
}

// derive recomputes the retry policies and rate limits from Settings and Override.
func (g *Group) derive() {
	p := retryPolicies{others: policyOf(&g.Settings)}
	var subscribers []settings.Subscriber
	if l := g.Override.Layers; l != nil {
		if subscribers = settings.Resolve(&l.Own, &l.Override); len(subscribers) > 0 {
			p = retryPolicies{byDeployment: make(map[uint64]retryPolicy), others: policyOf(&l.Own)}
		}
	}
	var fewest uint64
	for i := range subscribers {
		s := &subscribers[i].Group
		if fewest = settings.Strictest(fewest, uint64(s.MaxDeliveries)); s.Deployment == "" {
			p.others = policyOf(s)
		} else {
			p.byDeployment[proto.Deployment(s.Deployment)] = policyOf(s)
		}
	}
	p.fewest = uint32(settings.Strictest(fewest, uint64(p.others.maxDeliveries)))
	g.policies = p
	g.setRates()
	g.limit = g.limit.InBatches(settings.RateBatch(subscribers))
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
	if p, ok := g.policies.byDeployment[l.dep]; ok {
		return p
	}
	return g.policies.others
}

// parksOnExpiry reports whether some of the group's failed messages may become dead letters when
// they expire. Settings.Park is set if any policy parks.
func (g *Group) parksOnExpiry() bool { return g.Settings.Park && *g.level >= feature.Level5 }

// MayKeep reports whether Fold may create dead letters that outlive their messages.
func (g *Group) MayKeep() bool {
	return g.parksOnExpiry() || g.Settings.Park && g.Settings.ParkedRetention > 0
}
