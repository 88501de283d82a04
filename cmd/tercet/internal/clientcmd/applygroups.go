package clientcmd

import (
	"context"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

const planPageSize = 1000

// announceGroups prints what each new polling group will replay or skip. It reports whether one of them repeats
// another group's work without saying so with start.
func (p *planner) announceGroups(ctx context.Context, strict bool) (repeats bool) {
	for i := range p.settings {
		c := &p.settings[i]
		var findings []wire.Finding
		switch {
		case c.Group == "":
		case c.Change != "created" && c.givenStart != "":
			findings = append(findings, wire.Finding{Severity: wire.SeverityInfo,
				Message: fmt.Sprintf("group %s exists, so `start` has no effect", routefile.Label(c.Group)),
				Fix: "remove `start`, which would let a rename pass; to move the group, run " +
					shell.Code("tercet group seek %s %s --at %s", c.Topic, c.Group, c.givenStart)})
		case c.Change == "created" && !p.subscribes(c.Topic, c.Group):
			var err error
			if findings, err = p.planPollingGroup(ctx, c); err != nil && !isMissing(err) {
				c.item.warn(p.warn, fmt.Sprintf("the plan is incomplete, so messages may run again: %v", err))
			}
		}
		for _, f := range findings {
			showFinding(p.warn, f, fmt.Sprintf("%s:%d: topic %q: ", c.item.file, c.item.line, c.Topic), strict)
			repeats = repeats || f.Severity == wire.SeverityError
		}
	}
	return repeats
}

// subscribes reports whether the manifest has a subscription for a group.
func (p *planner) subscribes(topic, group string) bool {
	return slices.ContainsFunc(p.subscriptions, func(s wire.Subscription) bool {
		return s.ConsumerGroup == group && push.Matches(s.Topic, topic)
	})
}

// startOf returns where a subscription's group begins if it is new. The group's own entry takes precedence.
func (p *planner) startOf(s *wire.Subscription) string {
	if c := p.planned(s.Topic, s.ConsumerGroup); c != nil && c.givenStart != "" {
		return c.givenStart
	}
	return s.Start
}

// planPollingGroup returns the consequences of creating a group. After an error, they may be incomplete.
func (p *planner) planPollingGroup(ctx context.Context, c *settingsChange) (findings []wire.Finding, _ error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	topic, err := p.cl.Topic(ctx, c.Topic)
	if err != nil || topic.Stored == 0 {
		return nil, err
	}
	name, stored := routefile.Label(c.Group), storedMessages(topic.Stored)
	note := wire.Finding{Severity: wire.SeverityInfo, Message: fmt.Sprintf("group %s starts with %s", name, stored),
		Fix: "to skip the stored messages, write `start: end` in its entry"}
	if c.givenStart == "end" {
		note.Message = fmt.Sprintf("group %s skips %s, because of `start: end`", name, stored)
		note.Fix = "to deliver them, write `start: beginning`; if the group was renamed, give its former name as `keepGroup`"
	}
	if c.givenStart != "" {
		return []wire.Finding{note}, nil
	}
	others, err := p.unlistedGroups(ctx, c.Topic)
	for _, other := range others {
		finished, listErr := p.countFinished(ctx, c, &other)
		if listErr != nil { // as for a token without the scope receive
			finished = estimateFinished(&topic, &other)
			if finished == "" {
				err = listErr
			}
		}
		if finished != "" {
			findings = append(findings, wire.Finding{Severity: wire.SeverityError,
				Message: fmt.Sprintf("group %s runs %s again, after group %s", name, finished, routefile.Label(other.Name)),
				Fix: fmt.Sprintf("if the group was renamed, add `keepGroup: %s` to its entry; "+
					"for a new service, add `start: end` to skip the stored messages, or `start: beginning` to run them",
					routefile.Label(other.Name))})
		}
	}
	if findings == nil {
		findings = append(findings, note)
	}
	return findings, err
}

// unlistedGroups returns a topic's groups that are not in the manifest and have acknowledged a message.
func (p *planner) unlistedGroups(ctx context.Context, topic string) (groups []wire.Group, _ error) {
	for after := ""; ; {
		page, err := p.cl.Groups(ctx, topic, after, planPageSize)
		for _, g := range page.Groups {
			if g.Acknowledged > 0 && p.planned(topic, g.Name) == nil && !p.subscribes(topic, g.Name) {
				groups = append(groups, g)
			}
		}
		after = page.Next
		if after == "" || err != nil {
			return groups, err
		}
	}
}

// countFinished describes how many of a new group's messages another group has acknowledged, or returns "" for none.
// It stops after the first page that has one.
func (p *planner) countFinished(ctx context.Context, c *settingsChange, other *wire.Group) (string, error) {
	notReceived := func(m wire.BrowsedMessage) bool {
		if c.group.Deployment != "" {
			return m.DeploymentID != c.group.Deployment
		}
		return slices.Contains(c.group.ExcludeDeployments, m.DeploymentID)
	}
	o := api.BrowseOptions{Group: other.Name, State: "acknowledged", Limit: planPageSize, NoBody: true}
	for {
		page, err := p.cl.Find(ctx, c.Topic, o)
		// A group from 0.8.0 or earlier also lists the messages before its start as acknowledged.
		n := min(uint64(len(slices.DeleteFunc(page.Messages, notReceived))), other.Acknowledged)
		switch {
		case err != nil, n == 0 && page.Next == 0:
			return "", err
		case page.Next == 0:
			return storedMessages(n), nil
		case n > 0:
			return "at least " + storedMessages(n), nil
		}
		o.From = page.Next
	}
}

// estimateFinished is countFinished from counters alone. It is too low if dead letters have outlived their messages.
func estimateFinished(topic *wire.Topic, g *wire.Group) string {
	unfinished := g.Depth + uint64(g.Parked)
	if topic.Stored <= unfinished {
		return ""
	}
	return "about " + storedMessages(min(topic.Stored-unfinished, g.Acknowledged))
}

func storedMessages(n uint64) string {
	if n == 1 {
		return "1 stored message"
	}
	return fmt.Sprintf("%d stored messages", n)
}
