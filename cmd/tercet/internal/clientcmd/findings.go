package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// showFinding prints a finding of the cluster's planner. place is empty, or a manifest's "file:line: ".
func showFinding(warn warnFunc, f wire.Finding, place string, refused bool) {
	label := "WARNING"
	switch {
	case f.Severity == wire.SeverityInfo:
		label = "note"
	case f.Severity == wire.SeverityError && refused:
		label = "REFUSED"
	}
	warn("%s: %s%s\n    fix: %s", label, place, f.Message, f.Fix)
}

func (a *app) showFindings(findings []wire.Finding) {
	for _, f := range findings {
		showFinding(a.Note, f, "", false)
	}
}

// targetFindings makes the commands in a document's findings name their cluster, for output as JSON. It returns the
// original findings, to which showFindings does the same.
func (a *app) targetFindings(findings []wire.Finding) []wire.Finding {
	original := slices.Clone(findings)
	for i, f := range findings {
		findings[i].Message, findings[i].Fix = a.Targeted(f.Message), a.Targeted(f.Fix)
	}
	return original
}

var errStrict = errors.New("nothing was changed, because messages would run again or reach nobody; " +
	"use the fix above, or pass --force to apply it anyway")

var errIncomplete = errors.New("nothing was changed: the plan is incomplete or a trigger is ignored, so --prune could remove what is still needed; " +
	"remove the cause above, leave out --prune, or pass --force")

// removesAnything reports whether --prune deletes or resets something. A recorded deployment that the file no longer has only
// retires, and the cluster decides when.
func (p *planner) removesAnything(schedules []scheduleChange) bool {
	removed := func(old wire.Subscription) bool {
		sameDeployment := func(s wire.Subscription) bool { return s.DeploymentID == old.DeploymentID }
		same := func(s wire.Subscription) bool {
			return sameDeployment(s) && s.Topic == old.Topic && s.ConsumerGroup == old.ConsumerGroup
		}
		retires := old.DeploymentID != "" && p.application.Source != "" && !slices.ContainsFunc(p.subscriptions, sameDeployment)
		return !old.Retiring && !retires && !slices.ContainsFunc(p.subscriptions, same)
	}
	return p.prune && (len(p.removed) > 0 || slices.ContainsFunc(p.stored, removed) ||
		slices.ContainsFunc(schedules, func(c scheduleChange) bool { return c.Change == "deleted" }))
}

// fetchPlan returns the node's plan, and warns if there is none.
func fetchPlan(ctx context.Context, cl *api.Client, r wire.PlanRequest, warn warnFunc) (_ wire.Plan, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	plan, err := cl.Plan(ctx, r)
	if err != nil {
		warn("WARNING: the plan is incomplete, so repeated and unhandled messages are not reported: %v", err)
	}
	return plan, err == nil
}

// announce prints the manifest's consequences. With strict, it returns an error if the plan is known to repeat or strand messages.
func (p *planner) announce(ctx context.Context, strict bool) error {
	repeats, collides := p.announceGroups(ctx, strict), p.announceSchedules(strict)
	refused := strict && (repeats || collides)
	plan, ok := fetchPlan(ctx, p.cl, p.planRequest(), p.warn)
	if !ok && p.prune {
		p.warn("keep a retiring deployment running until its requests have ended and `tercet subscription drain DEPLOYMENT` succeeds")
	}
	if !ok || slices.ContainsFunc(plan.Findings, func(f wire.Finding) bool { return f.Kind == wire.FindingIncomplete }) {
		strict = strict && ok
		p.unplanned = true
		p.warnOfRenames()
	}
	for _, f := range plan.Findings {
		showFinding(p.warn, f, p.placeOf(f), strict)
	}
	if refused || strict && slices.ContainsFunc(plan.Findings, func(f wire.Finding) bool { return f.Severity == wire.SeverityError }) {
		return cli.WithExit(cli.ExitPrecondition, errStrict)
	}
	return nil
}

// warnOfRenames reports each new group on a topic from which the manifest drops another. It needs no plan.
func (p *planner) warnOfRenames() {
	hasGroup := func(subs []wire.Subscription, s *wire.Subscription) bool {
		return slices.ContainsFunc(subs, func(o wire.Subscription) bool { return o.Topic == s.Topic && o.ConsumerGroup == s.ConsumerGroup })
	}
	for i, s := range p.subscriptions {
		dropped := slices.IndexFunc(p.stored, func(old wire.Subscription) bool {
			sameMessages := old.Topic == s.Topic && (old.DeploymentID == s.DeploymentID || old.DeploymentID == "" || s.DeploymentID == "")
			return sameMessages && !hasGroup(p.subscriptions, &old)
		})
		if dropped < 0 || hasGroup(p.stored, &s) {
			continue
		}
		item, former := p.subscriptionItems[i], p.stored[dropped].ConsumerGroup
		fix := "consumerGroup: " + former
		if group := fileGroup(item, s.ConsumerGroup); group != "" {
			fix = routefile.KeepGroups(group, former)
		}
		item.warn(p.warn, fmt.Sprintf("this new group may run the messages of group %s again; if it was renamed, write `%s`",
			routefile.Label(former), fix))
	}
}

// planTimeout is longer than the node's own limit on a plan.
const planTimeout = 3 * countTimeout

func (p *planner) planRequest() wire.PlanRequest {
	r := wire.PlanRequest{Source: p.source, Prune: p.prune, Apps: p.apps}
	if p.application.Source != "" {
		r.Application = &p.application
	}
	for i, s := range p.subscriptions {
		r.Subscriptions = append(r.Subscriptions, wire.PlanSubscription{
			Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, DeploymentID: s.DeploymentID, URL: s.URL, Start: p.startOf(&s), Secret: s.Secret,
			FileGroup: fileGroup(p.subscriptionItems[i], s.ConsumerGroup),
		})
	}
	for _, c := range p.schedules {
		r.Schedules = append(r.Schedules, planSchedule(c.Schedule, p.source, &c.spec))
	}
	return r
}

func planSchedule(name, source string, s *wire.ScheduleSpec) wire.PlanSchedule {
	return wire.PlanSchedule{Name: name, Topic: s.Topic, DeploymentID: s.DeploymentID, Source: source, Paused: *cmp.Or(s.Paused, new(false))}
}

// showTicks says who will not get a schedule's ticks. It plans a manifest that has nothing else.
func (a *app) showTicks(ctx context.Context, cl *api.Client, name string, spec *wire.ScheduleSpec) {
	const source = "tercet schedule create"
	plan, _ := fetchPlan(ctx, cl, wire.PlanRequest{Source: source, Schedules: []wire.PlanSchedule{planSchedule(name, source, spec)}}, a.Note)
	a.showFindings(plan.Findings)
}

// placeOf returns the position of the entry that a finding is about, or "".
func (p *planner) placeOf(f wire.Finding) string {
	for _, c := range p.schedules {
		if c.Schedule == f.Schedule {
			return fmt.Sprintf("%s:%d: ", c.item.file, c.item.line)
		}
	}
	for i, s := range p.subscriptions {
		if s.Topic == f.Topic && s.ConsumerGroup == f.ConsumerGroup && s.DeploymentID == f.DeploymentID {
			return fmt.Sprintf("%s:%d: topic %q: ", p.subscriptionItems[i].file, p.subscriptionItems[i].line, s.Topic)
		}
	}
	return ""
}
