package planner

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/wire"
)

const prefixFix = "if one is a preview, give its topics a prefix by setting TERCET_PREVIEW for `tercet apply` and the application"

// shared finds the routes that the manifest has in common with other applications.
func (c *change) shared() (findings []wire.Finding) {
	for _, s := range c.listed {
		if old := c.before.byKey[s.key()]; old != nil && !c.owns(old) && c.before.records[old.Source] != nil && !sameURL(old, s) {
			message := fmt.Sprintf("application %q loses group %s, and gets none of its messages", old.Source, label(s.ConsumerGroup))
			f := s.finding(wire.FindingShared, wire.SeverityWarning, message, ownGroup(s))
			if c.before.works(old) {
				f.Severity = wire.SeverityError
			}
			findings = append(findings, f)
		}
		had := slices.ContainsFunc(c.before.on(s.Topic), func(o *Subscription) bool { return c.owns(o) && o.route() == s.route() })
		for _, other := range c.after.neighbours(s) {
			f, found := sharing(s, other)
			switch {
			case other.ConsumerGroup != s.ConsumerGroup && had:
				f.Severity = wire.SeverityInfo // two applications may well consume one topic
			case other.ConsumerGroup == s.ConsumerGroup && !had && competes(s, other):
				f.Severity = wire.SeverityError
			}
			if found && !slices.Contains(findings, f) {
				findings = append(findings, f)
			}
		}
	}
	return append(findings, c.ambiguousHandOvers()...)
}

// sharedGroups returns a finding for each group that two applications share.
func (r *Routing) sharedGroups() (findings []wire.Finding) {
	for _, s := range r.subs {
		for _, other := range r.neighbours(s) {
			if s.ConsumerGroup != other.ConsumerGroup || s.Source > other.Source {
				continue
			}
			f, _ := sharing(s, other)
			f.DeploymentID = ""
			if !slices.Contains(findings, f) {
				findings = append(findings, f)
			}
		}
	}
	return findings
}

// neighbours returns the current subscriptions of other applications that have a topic in common with s.
func (r *Routing) neighbours(s *Subscription) []*Subscription {
	if s.Retiring || r.records[s.Source] == nil {
		return nil
	}
	candidates := r.on(s.Topic)
	if r.byTopic[s.Topic] == nil { // a pattern
		candidates = r.subs
	}
	return where(candidates, func(o *Subscription) bool {
		return o.Source != s.Source && !o.Retiring && (s.takes(o.Topic) || o.takes(s.Topic)) && r.records[o.Source] != nil
	})
}

// competes reports whether two subscriptions accept the messages of some deployment alike.
func competes(a, b *Subscription) bool { return a.covers(b.DeploymentID) || b.covers(a.DeploymentID) }

func sharing(s, other *Subscription) (_ wire.Finding, found bool) {
	both := fmt.Sprintf("applications %q and %q", s.Source, other.Source)
	if s.ConsumerGroup != other.ConsumerGroup {
		if s.DeploymentID == "" {
			both += " both run the messages" + of(other)
		} else {
			both += " both run the messages" + of(s)
		}
		return s.finding(wire.FindingShared, wire.SeverityWarning, fmt.Sprintf("%s in topic %q", both, s.Topic), prefixFix), competes(s, other)
	}
	message := fmt.Sprintf("%s share group %s of topic %q: only one gets each message, and each can block the other's keys",
		both, label(s.ConsumerGroup), s.Topic)
	return s.finding(wire.FindingShared, wire.SeverityWarning, message, prefixFix+"; otherwise "+ownGroup(s)), true
}

func ownGroup(s *Subscription) string {
	if s.FileGroup != "" {
		return fmt.Sprintf("give the route a group of its own with `%s`", routefile.KeepGroups(s.FileGroup, "NAME"))
	}
	return "give each application a group of its own"
}

// ambiguousHandOvers finds the routes that several services of the manifest have. A hand-over can pick the wrong one.
func (c *change) ambiguousHandOvers() (findings []wire.Finding) {
	for _, s := range where(c.after.subs, func(s *Subscription) bool { return c.owns(s) && s.Retiring }) {
		old, host := c.before.byKey[s.key()], c.after.host(s)
		heirs := where(c.after.on(s.Topic), func(o *Subscription) bool { return o.listed && o.route() == s.route() })
		if len(heirs) > 1 && host != nil && (old == nil || !sameURL(old, s)) {
			message := fmt.Sprintf("%s gets the messages%s in group %s, although %d deployments of the manifest have that route",
				name(host.ID), of(s), label(s.ConsumerGroup), len(heirs))
			findings = append(findings, s.finding(wire.FindingShared, wire.SeverityWarning, message,
				"if they are different services, give each a manifest with its own source and groups"))
		}
	}
	return findings
}
