package planner

import (
	"fmt"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/server/wire"
)

// skipped finds the stored messages that a new group misses because of `start: end`.
func (c *change) skipped() (findings []wire.Finding) {
	for _, s := range where(c.listed, func(s *Subscription) bool { return s.Start == "end" && c.before.byKey[s.key()] == nil }) {
		bySeverity := map[string]tally{}
		subscribed := func(o *Subscription) bool { return o.ConsumerGroup == s.ConsumerGroup }
		for _, topic := range c.read.Topics(s.Topic) {
			if slices.ContainsFunc(c.before.on(topic), subscribed) || !c.lacksGroup(topic, s.ConsumerGroup) {
				continue
			}
			if t := c.countStored(s, topic); t.n > 0 {
				severity := c.skipSeverity(s, topic)
				sum := bySeverity[severity]
				bySeverity[severity] = tally{n: sum.n + t.n, partial: sum.partial || t.partial}
			}
		}
		for _, severity := range slices.Sorted(maps.Keys(bySeverity)) {
			t := bySeverity[severity]
			message := fmt.Sprintf("group %s skips %s%s, because of `start: end`", label(s.ConsumerGroup), t.describe("stored message"), of(s))
			findings = append(findings, s.finding(wire.FindingUnhandled, severity, message,
				"to deliver them, remove `start: end`, which applies to every new group of its entry"))
		}
	}
	return findings
}

// countStored counts what a missing group would get from the beginning of a topic, and not from its end. Each count is the overlap
// with an imaginary group that handles everything.
func (c *change) countStored(s *Subscription, topic string) tally {
	var all, delayed tally
	everything := inventory.Overlap{Other: s.ConsumerGroup, Continuing: []string{""}}
	all.count(c.read, topic, s.ConsumerGroup, s.DeploymentID, everything, true)
	failures := c.read.Failures()
	everything.FromEnd = true
	delayed.count(c.read, topic, s.ConsumerGroup, s.DeploymentID, everything, true)
	if c.read.Failures() > failures {
		return tally{}
	}
	all.n -= min(all.n, delayed.n)
	return all
}

// skipSeverity is an error if no route of the application has had the messages, and `start: end` was written for another route.
func (c *change) skipSeverity(s *Subscription, topic string) string {
	gotThem := func(o *Subscription) bool { return c.owns(o) && competes(o, s) }
	switch {
	case !c.inheritsStart(s), slices.ContainsFunc(c.before.on(topic), gotThem):
		return wire.SeverityInfo
	case len(c.before.groupsOf(c.Source, topic)) > 0:
		return wire.SeverityWarning
	}
	return wire.SeverityError
}

// inheritsStart reports whether a route seems to join a vercel entry that was applied before. It does not if the application
// is new, or if all the routes that it keeps are in entries without `start: end`.
func (c *change) inheritsStart(s *Subscription) bool {
	if s.FileGroup == "" || !slices.ContainsFunc(c.before.subs, c.owns) {
		return false
	}
	kept := where(c.listed, func(o *Subscription) bool {
		return o.FileGroup != "" && slices.Contains(c.before.groupsOf(c.Source, o.Topic), o.ConsumerGroup)
	})
	return len(kept) == 0 || slices.ContainsFunc(kept, func(o *Subscription) bool { return o.Start == "end" })
}
