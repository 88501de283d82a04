package push

import (
	"slices"
	"strings"
)

// plan says which subscription pushes which topics, and how the groups have to be set for that.
type plan struct {
	topics   map[string][]string
	settings map[groupKey]*groupSettings
	// revision is groupChange.revision for a plan that lanes work by.
	revision uint64
}

// groupSettings are what all subscriptions of one group in one topic ask for together.
type groupSettings struct {
	maxDeliveries, maxConcurrency int64
	initialDelay                  int64
	park                          bool
	parkedRetention               int64
	// A key is shared by all deployments, so the strictest of these holds.
	ordered, fair  bool
	keyConcurrency int64
	// anyDeliveries and anyConcurrency: one of them asks for no bound.
	anyDeliveries, anyConcurrency bool
	// claimed are the deployments that subscriptions name, in order. rest: there is a subscription that names none beside
	// them, or alone. It gets what no other claims.
	claimed []string
	rest    bool
	// revision is the plan's.
	revision uint64
}

// excluded are the deployments that receives without one are to leave alone.
func (g *groupSettings) excluded() []string {
	if !g.rest {
		return nil
	}
	return g.claimed
}

// shared reports whether several subscriptions have the group.
func (g *groupSettings) shared() bool { return len(g.claimed) > 1 || g.rest && len(g.claimed) > 0 }

func (g *groupSettings) equal(h *groupSettings) bool {
	return g.maxDeliveries == h.maxDeliveries && g.maxConcurrency == h.maxConcurrency && g.initialDelay == h.initialDelay &&
		g.park == h.park && g.parkedRetention == h.parkedRetention &&
		g.ordered == h.ordered && g.fair == h.fair && g.keyConcurrency == h.keyConcurrency &&
		slices.Equal(g.excluded(), h.excluded())
}

// makePlan distributes the topics. Of several subscriptions that fit one topic, group and deployment, the one with the
// longest pattern has it, so that a name comes before a prefix.
func makePlan(subs []*Subscription, known map[string][]string) *plan {
	type place struct {
		groupKey
		deployment string
	}
	owner := make(map[place]*Subscription)
	for _, s := range subs {
		names := []string{s.Topic}
		if prefix, wild := strings.CutSuffix(s.Topic, "*"); wild {
			names = known[prefix]
		}
		for _, topic := range names {
			at := place{groupKey{topic, s.Group}, s.Deployment}
			if o := owner[at]; o == nil || narrower(s.Topic, o.Topic) {
				owner[at] = s
			}
		}
	}
	p := &plan{topics: make(map[string][]string), settings: make(map[groupKey]*groupSettings)}
	for at, s := range owner {
		p.topics[s.ID] = append(p.topics[s.ID], at.topic)
		g := p.settings[at.groupKey]
		if g == nil {
			g = &groupSettings{initialDelay: s.InitialDelay}
			p.settings[at.groupKey] = g
		}
		// One group has one bound. What each deployment's subscription asks for is held by its lane; the group's is as
		// wide as they need together.
		g.maxDeliveries = max(g.maxDeliveries, s.MaxDeliveries)
		g.maxConcurrency += s.MaxConcurrency
		if s.MaxDeliveries == 0 {
			g.anyDeliveries = true
		}
		if s.MaxConcurrency == 0 {
			g.anyConcurrency = true
		}
		g.initialDelay = min(g.initialDelay, s.InitialDelay) // a trial of one deployment does not delay the others
		g.park, g.parkedRetention = g.park || s.Park, max(g.parkedRetention, s.ParkedRetention)
		g.ordered, g.fair = g.ordered || s.Ordered, g.fair || s.Fair
		if s.KeyConcurrency > 0 && (g.keyConcurrency == 0 || s.KeyConcurrency < g.keyConcurrency) {
			g.keyConcurrency = s.KeyConcurrency
		}
		if at.deployment == "" {
			g.rest = true
		} else {
			g.claimed = append(g.claimed, at.deployment)
		}
	}
	for _, g := range p.settings {
		slices.Sort(g.claimed)
		if g.anyDeliveries {
			g.maxDeliveries = 0
		}
		if g.anyConcurrency {
			g.maxConcurrency = 0
		}
	}
	for _, t := range p.topics {
		slices.Sort(t)
	}
	return p
}

// at sets the revision of a new plan.
func (p *plan) at(revision uint64) *plan {
	p.revision = revision
	for _, g := range p.settings {
		g.revision = revision
	}
	return p
}

// narrower reports whether pattern a is more particular than b, both of which fit one topic.
func narrower(a, b string) bool {
	wildA, wildB := strings.HasSuffix(a, "*"), strings.HasSuffix(b, "*")
	if wildA != wildB {
		return wildB
	}
	return len(a) > len(b)
}
