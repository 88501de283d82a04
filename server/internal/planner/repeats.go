package planner

import (
	"fmt"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// Acknowledgements belong to a group. So a message runs again when a subscription begins to deliver it in one group,
// and another group of the application has handled it.

// pagesCounted is the number of pages after which a count stops, once it has found something.
const pagesCounted = 10

// A tally is the overlap of two groups in one or more topics.
type tally struct {
	n uint64
	// partial is set if there may be more.
	partial bool
}

// count adds a topic. Unless it is thorough, it reads a single page.
func (t *tally) count(read Reader, topic, group, deployment string, o inventory.Overlap, thorough bool) {
	for page, from := 1, uint64(0); ; page++ {
		n, next := read.Overlap(topic, group, deployment, o, from)
		t.n, from = t.n+n, next
		if next == 0 || !thorough || t.n > 0 && page >= pagesCounted {
			t.partial = t.partial || next != 0
			return
		}
	}
}

func (t *tally) describe(noun string) string {
	if t.partial {
		return "at least " + plural(t.n, noun)
	}
	return plural(t.n, noun)
}

// A repeat is what a subscription has in common with another group.
type repeat struct {
	tally
	// replaces is set if the subscription takes the other group's place, and does not just run beside it.
	replaces bool
	// twice is set if the other group also gets later messages.
	twice bool
	// startsTwice is set if this manifest causes that, and the other group is not retiring.
	startsTwice bool
	// topic is the last that has a repeated message.
	topic string
}

func (c *change) repeats() (findings []wire.Finding) {
	for _, s := range where(c.after.subs, c.owns) {
		if c.before.confirmed(c.before.byKey[s.key()]) || !c.after.confirmed(s) {
			continue
		}
		byGroup := map[string]*repeat{}
		for _, topic := range c.read.Topics(s.Topic) {
			previous := c.before.handler(topic, s.ConsumerGroup, s.DeploymentID)
			if c.after.handler(topic, s.ConsumerGroup, s.DeploymentID) == s && !c.before.confirmed(previous) {
				c.countRepeats(s, topic, byGroup)
			}
		}
		noted := false
		for _, other := range slices.Sorted(maps.Keys(byGroup)) {
			r := byGroup[other]
			if r.twice {
				message := fmt.Sprintf("a later message%s can run twice, because group %s is still subscribed", of(s), label(other))
				f := s.finding(wire.FindingRepeat, wire.SeverityWarning, message, keepGroup(s, other))
				if r.startsTwice {
					f.Severity = wire.SeverityError
				}
				findings = append(findings, f)
			}
			switch {
			case r.replaces && r.n > 0:
				message := fmt.Sprintf("group %s runs %s%s again, after group %s",
					label(s.ConsumerGroup), r.describe("stored message"), of(s), label(other))
				findings = append(findings, s.finding(wire.FindingRepeat, wire.SeverityError, message, c.repeatFix(s, other, r.topic)))
			case r.n > 0 && !noted:
				noted = true
				message := fmt.Sprintf("group %s starts with %s%s that group %s has handled",
					label(s.ConsumerGroup), r.describe("stored message"), of(s), label(other))
				findings = append(findings, s.finding(wire.FindingRepeat, wire.SeverityInfo, message, c.skipFix(s, r.topic)))
			}
		}
	}
	return findings
}

// countRepeats compares a subscription that is new to a topic with the application's other groups there.
func (c *change) countRepeats(s *Subscription, topic string, byGroup map[string]*repeat) {
	added, reached := c.isAdded(s, topic), c.before.reaches(topic, s.ConsumerGroup, s.DeploymentID)
	for _, other := range c.before.groupsOf(c.Source, topic) {
		if other == s.ConsumerGroup || c.before.hasBoth(c.Source, s.DeploymentID, topic, s.ConsumerGroup, other) {
			continue
		}
		replaces := !added && !c.lists(topic, other)
		if !replaces && s.DeploymentID != "" && !c.before.reaches(topic, other, s.DeploymentID) {
			continue // an ordinary rollout counts nothing
		}
		if byGroup[other] == nil {
			byGroup[other] = new(repeat)
		}
		r := byGroup[other]
		o := inventory.Overlap{Other: other, FromEnd: s.Start == "end"}
		for _, t := range c.after.on(topic) {
			switch {
			case t.ConsumerGroup == s.ConsumerGroup && s.DeploymentID == "" && t.DeploymentID != "":
				o.Except = append(o.Except, t.DeploymentID)
			case t.ConsumerGroup == other && replaces && (s.covers(t.DeploymentID) || t.covers(s.DeploymentID)) && c.after.works(t):
				o.Continuing = append(o.Continuing, t.DeploymentID)
				if !reached && !t.Retiring && c.owns(t) && c.before.confirmed(c.before.byKey[t.key()]) {
					r.startsTwice = true
				}
			}
		}
		counted := r.n
		r.count(c.read, topic, s.ConsumerGroup, s.DeploymentID, o, replaces)
		r.replaces, r.twice = r.replaces || replaces, r.twice || len(o.Continuing) > 0
		if r.n > counted {
			r.topic = topic
		}
	}
}

// groupsOf returns the groups that an application has or had in a topic.
func (r *Routing) groupsOf(source, topic string) (groups []string) {
	for _, s := range r.on(topic) {
		if s.Source == source {
			groups = append(groups, s.ConsumerGroup)
		}
	}
	for _, known := range r.record(source).Routes {
		if known.Route.Takes(topic, "") {
			groups = append(groups, known.Route.Group())
		}
	}
	return distinct(groups)
}

// isAdded reports whether a subscription's group joins the topic's current groups, all of which stay.
func (c *change) isAdded(s *Subscription, topic string) bool {
	current := where(c.before.on(topic), func(o *Subscription) bool { return c.owns(o) && c.before.lasts(o) })
	return len(current) > 0 && !slices.ContainsFunc(current, func(o *Subscription) bool {
		return o.ConsumerGroup == s.ConsumerGroup || !c.lists(topic, o.ConsumerGroup)
	})
}

// hasBoth reports whether a deployment's manifest has two groups side by side, so that neither repeats the other.
func (r *Routing) hasBoth(source, deployment, topic, a, b string) bool {
	d := r.record(source).Deployment(deployment)
	either := func(route application.Route) bool { return route.Takes(topic, a) || route.Takes(topic, b) }
	return d != nil && d.Takes(topic, a) && d.Takes(topic, b) && !slices.ContainsFunc(d.Omitted, either)
}

func (c *change) repeatFix(s *Subscription, other, topic string) string {
	inUse := func(o *Subscription) bool { return o.ConsumerGroup == s.ConsumerGroup && c.before.lasts(o) }
	if s.DeploymentID == "" && slices.ContainsFunc(c.before.on(topic), inUse) {
		return "keep the deploymentId until those messages have expired"
	}
	return keepGroup(s, other) + "; " + c.skipFix(s, topic)
}

// skipFix says how a subscription can begin after a topic's stored messages.
func (c *change) skipFix(s *Subscription, topic string) string {
	if c.read.Group(topic, s.ConsumerGroup, "") == nil {
		return "to skip the stored messages, add `start: end` for this apply only, because it also affects later routes"
	}
	return "to skip the stored messages, first run " + shell.Code("tercet group seek %s %s --at end", topic, label(s.ConsumerGroup))
}

// keepGroup says how to give a renamed route its former group.
func keepGroup(s *Subscription, former string) string {
	switch s.FileGroup {
	case "":
		return fmt.Sprintf("if the group was renamed, write `consumerGroup: %s` in its entry", former)
	case former:
		return fmt.Sprintf("remove %s from keepGroups, because the route already uses that group", label(former))
	}
	return fmt.Sprintf("if the route was renamed, write `%s` in its entry", routefile.KeepGroups(s.FileGroup, former))
}
