package planner

import (
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

// stranded finds the stored messages whose subscription is deleted, or whose URL loses their route.
func (c *change) stranded() (findings []wire.Finding) {
	for _, s := range where(c.before.subs, c.owns) {
		next := c.after.byKey[s.key()]
		if c.after.works(next) {
			continue
		}
		var left []wire.DrainGroup
		for _, topic := range c.read.Topics(s.Topic) {
			if c.before.handler(topic, s.ConsumerGroup, s.DeploymentID) != s || c.after.reaches(topic, s.ConsumerGroup, s.DeploymentID) {
				continue
			}
			if g := c.leftBy(s, topic); total(g) > 0 {
				left = append(left, g)
			}
		}
		severity, cause := wire.SeverityError, "their subscription is deleted"
		if !c.before.works(s) || c.before.omitted(s) && c.after.serves(s.Topic, s.DeploymentID) {
			severity = wire.SeverityWarning // an earlier manifest has removed or renamed the route
		}
		if next != nil {
			cause = lacksRoute
		}
		switch {
		case len(left) > 0:
			message := fmt.Sprintf("nobody gets the messages%s that are left, because %s: %s", of(s), cause, wire.DescribeGroups(left...))
			findings = append(findings, s.finding(wire.FindingUnhandled, severity, message, c.strandedFix(s, left[0].Topic)))
		case next != nil && !next.Retiring:
			findings = append(findings, unpruned(s))
		}
	}
	return findings
}

// unpruned describes a subscription that has outlived its route.
func unpruned(s *Subscription) wire.Finding {
	message := fmt.Sprintf("the pushes%s in group %s of topic %q will fail, because %s", of(s), label(s.ConsumerGroup), s.Topic, lacksRoute)
	return s.finding(wire.FindingUnhandled, wire.SeverityWarning, message, "apply with --prune")
}

// leftBy counts a subscription's unfinished messages, without those that a group which takes its place will get.
func (c *change) leftBy(s *Subscription, topic string) wire.DrainGroup {
	g := c.read.Left(topic, s.ConsumerGroup, s.DeploymentID)
	for _, heir := range c.after.on(topic) {
		if !heir.listed || !heir.covers(s.DeploymentID) || c.before.reaches(topic, heir.ConsumerGroup, s.DeploymentID) {
			continue
		}
		g.Delayed = 0
		if heir.Start != "end" || !c.lacksGroup(topic, heir.ConsumerGroup) {
			g.Ready, g.Unsettled = 0, 0
		}
	}
	return g
}

func (c *change) strandedFix(s *Subscription, topic string) string {
	if c.lists(topic, s.ConsumerGroup) && !c.Prune {
		return "apply with --prune"
	}
	fix := "keep the route until they are finished"
	if host := c.after.host(s); host != nil && host.ID != s.DeploymentID {
		fix += ", or give " + name(host.ID) + " a URL of its own"
	}
	for _, renamed := range c.after.on(topic) {
		sameGroup := func(o *Subscription) bool { return o.ConsumerGroup == renamed.ConsumerGroup && c.before.lasts(o) }
		if renamed.listed && renamed.ConsumerGroup != s.ConsumerGroup && !slices.ContainsFunc(c.before.on(topic), sameGroup) {
			return keepGroup(renamed, s.ConsumerGroup) + "; otherwise " + fix
		}
	}
	return fix
}

// unrouted finds the application's topics in which no subscription takes a deployment's future messages. Only its code
// shows whether it sends any, so these are warnings.
func (c *change) unrouted() (findings []wire.Finding) {
	var topics []string
	for _, s := range slices.Concat(c.listed, where(c.before.subs, c.owns)) {
		if c.before.lasts(s) {
			topics = append(topics, s.Topic)
		}
	}
	topics = distinct(topics)
	current := c.deployments()
	for _, id := range distinct(append(c.deployments(), "")) {
		for _, topic := range topics {
			if c.after.serves(topic, id) || id == "" && !c.before.serves(topic, "") && !slices.Equal(current, []string{""}) {
				continue
			}
			f := wire.Finding{Kind: wire.FindingUnhandled, Severity: wire.SeverityWarning, Topic: topic, DeploymentID: id,
				Message: fmt.Sprintf("no subscription will take new messages%s in topic %q", ofDeployment(id), topic),
				Fix:     "if the application still sends them, restore the route"}
			pinned := where(c.after.on(topic), func(s *Subscription) bool { return s.listed })
			switch {
			case len(pinned) > 0 && id == "":
				f.Message = fmt.Sprintf("no subscription will take new messages without a subscribed deployment in topic %q", topic)
				f.Fix = "apply without --prune until every sender names the deployment " + pinned[0].DeploymentID
			case len(pinned) > 0:
				f.Message += ", whose route is pinned to " + pinned[0].DeploymentID
				f.Fix = servicesFix
			}
			findings = append(findings, f)
		}
	}
	return findings
}

const servicesFix = "if one service sends to the other, give both the same deploymentId, or give the consumer none"

// pinnedApart finds the pinned routes that miss the messages of another deployment of the manifest, which has its own route for the topic.
func (c *change) pinnedApart() (findings []wire.Finding) {
	for _, s := range where(c.listed, func(s *Subscription) bool { return s.DeploymentID != "" }) {
		var senders []string
		severity := wire.SeverityInfo // as long as all have the route, as versions of one service do
		for _, other := range c.listed {
			sender, topic := other.DeploymentID, s.Topic
			if s.takes(other.Topic) {
				topic = other.Topic
			}
			// An unpinned subscription stands for a sender only if it comes from a vercel entry.
			if sender == s.DeploymentID || !other.takes(topic) || sender == "" && other.FileGroup == "" {
				continue
			}
			senders = append(senders, name(sender))
			if !c.after.reaches(topic, s.ConsumerGroup, sender) {
				severity = wire.SeverityWarning
			}
		}
		if len(senders) > 0 {
			message := fmt.Sprintf("%s never gets the messages of %s in group %s",
				s.DeploymentID, strings.Join(distinct(senders), ", "), label(s.ConsumerGroup))
			findings = append(findings, s.finding(wire.FindingUnhandled, severity, message, servicesFix))
		}
	}
	return findings
}

// outsideRehearsal finds the application's subscriptions that a rehearsal's node will not push.
func (c *change) outsideRehearsal() (findings []wire.Finding) {
	pushes := c.before.Rehearsal
	for _, s := range where(c.after.subs, func(s *Subscription) bool { return pushes != nil && c.owns(s) && !pushes(s.URL) }) {
		fix := "give the manifest and the node's --rehearsal-url the same test URL"
		if !s.listed {
			fix = "to give its messages to the new code, apply with `handOver: true` and --prune"
		}
		message := fmt.Sprintf("the rehearsal does not push the messages%s in group %s, whose URL is not under --rehearsal-url",
			of(s), label(s.ConsumerGroup))
		findings = append(findings, s.finding(wire.FindingUnhandled, wire.SeverityWarning, message, fix))
	}
	return findings
}

// ticks finds the schedules whose messages the application's routes will not get.
func (c *change) ticks() (findings []wire.Finding) {
	for _, s := range c.after.schedules {
		pushed := slices.ContainsFunc(slices.Concat(c.before.on(s.Topic), c.after.on(s.Topic)), c.owns)
		if !pushed && (s.Source != c.Source || len(c.after.on(s.Topic)) == 0) {
			continue
		}
		if !c.after.serves(s.Topic, s.DeploymentID) {
			f := c.after.unservedTicks(s)
			added := c.knowsSchedules && !slices.Contains(c.before.schedules, s)
			if pushed && !s.Paused && (added || c.before.serves(s.Topic, s.DeploymentID)) {
				f.Severity = wire.SeverityError
			}
			findings = append(findings, f)
			continue
		}
		for _, sub := range c.after.on(s.Topic) {
			concerned := sub.listed || s.Source == c.Source && !c.owns(sub) && !sub.Retiring
			if concerned && c.after.handler(s.Topic, sub.ConsumerGroup, s.DeploymentID) == nil {
				f := c.after.unservedTicks(s)
				f.Message = fmt.Sprintf("group %s does not get the ticks of schedule %q, because it is pinned", label(sub.ConsumerGroup), s.Name)
				f.Fix = "give the schedule deploymentId: " + sub.DeploymentID
				findings = appendNew(findings, f)
			}
		}
	}
	return findings
}

func (r *Routing) unservedTicks(s wire.PlanSchedule) wire.Finding {
	f := wire.Finding{Kind: wire.FindingUnhandled, Severity: wire.SeverityWarning, Topic: s.Topic, DeploymentID: s.DeploymentID,
		Schedule: s.Name, Message: fmt.Sprintf("nobody will get the ticks of schedule %q", s.Name),
		Fix: "keep a route for its topic, or run " + shell.Code("tercet schedule delete %s", s.Name)}
	if s.DeploymentID != "" {
		f.Message += ", which names " + s.DeploymentID
	}
	if lasting := where(r.on(s.Topic), r.lasts); len(lasting) > 0 {
		f.Fix = "give the schedule deploymentId: " + lasting[0].DeploymentID
	}
	return f
}

// secrets reports the first subscription whose signing secret changes.
func (c *change) secrets() []wire.Finding {
	severity := wire.SeverityWarning
	if c.isPreview() {
		severity = wire.SeverityInfo
	}
	for _, s := range c.listed {
		if old := c.before.byKey[s.key()]; old != nil && c.owns(old) && s.Secret != "" && s.Secret != old.Secret {
			return []wire.Finding{s.finding(wire.FindingSecret, severity,
				"the secret changes, and pushes are also signed with the old one for 24 hours",
				"give the application the new secret within that time")}
		}
	}
	return nil
}
