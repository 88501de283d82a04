package push

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/internal/planner"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// planBytesMax limits a plan's request, which has all the routes of a manifest.
const planBytesMax = 1 << 20

// routing returns the catalog as the planner sees it.
func (c *catalog) routing(schedules []wire.PlanSchedule) *planner.Routing {
	subs := make([]*planner.Subscription, len(c.subs))
	for i, s := range c.subs {
		subs[i] = &planner.Subscription{Source: s.Source, Retiring: s.Retiring, MaxDeliveries: s.MaxDeliveries,
			Topic: s.Topic, ConsumerGroup: s.Group, DeploymentID: s.Deployment, URL: s.URL}
		if len(s.Secrets) > 0 {
			subs[i].Secret = s.Secrets[0].Text
		}
	}
	return planner.NewRouting(subs, c.records, schedules)
}

// readable returns the findings about the topics that a client may read. It is never nil.
func readable(call *server.Call, findings []wire.Finding) []wire.Finding {
	return slices.DeleteFunc(append([]wire.Finding{}, findings...), func(f wire.Finding) bool {
		return f.Kind != wire.FindingIncomplete && call.Allows(readAccess, f.Topic) != nil
	})
}

// servePlan returns the consequences of a manifest.
func (d *Dispatcher) servePlan(call *server.Call) (int, any, error) {
	m, err := decodePlan(call)
	if err != nil {
		return 0, nil, err
	}
	c, err := load(call.Context(), d.backend)
	if err != nil {
		return 0, nil, err
	}
	after := &application.Record{Name: m.Source}
	if a := m.Application; a != nil {
		before := cmp.Or(c.record(m.Source), after)
		c.adoptSubscriptions(before, a, 1) // no time matters to a plan
		c.records, after = append(c.records, before), before.Clone()
		a.Prune = m.Prune
		after.Apply(a, 1)
	}
	read := d.newPlanReader(call.Context())
	routing := c.routing(read.schedules())
	routing.Rehearsal = d.rehearsal
	findings := routing.Apply(m, after, read)
	return http.StatusOK, wire.Plan{Findings: readable(call, append(findings, read.incomplete()...)), ErrorsCertain: true}, nil
}

func decodePlan(call *server.Call) (*wire.PlanRequest, error) {
	body, err := io.ReadAll(io.LimitReader(call.Request().Body, planBytesMax+1))
	if err != nil {
		return nil, errs.New(errs.InvalidBody, "cannot read the body").With(err)
	}
	if len(body) > planBytesMax {
		return nil, errs.New(errs.MessageTooLarge, "a plan's request has at most %d bytes; split the manifest", planBytesMax)
	}
	m := new(wire.PlanRequest)
	if err := json.Unmarshal(body, m); err != nil { // it skips unknown members, since the CLI may be of another release
		return nil, errs.New(errs.InvalidBody, "the body is not a plan's request: %v", err)
	}
	a := cmp.Or(m.Application, &wire.Application{Source: m.Source})
	if a.Source != m.Source {
		return nil, errs.New(errs.InvalidBody, "the application must have the plan's source")
	}
	for _, s := range m.Subscriptions {
		if !validPattern(s.Topic) || !request.ValidName(s.ConsumerGroup) || s.DeploymentID != "" && !request.ValidName(s.DeploymentID) {
			return nil, errs.New(errs.InvalidBody, "a subscription needs a valid topic, consumerGroup and deploymentId")
		}
		if err := cmp.Or(call.Allows(server.Admin, s.Topic), call.Allows(server.Receive, s.Topic)); err != nil {
			return nil, err
		}
	}
	return m, checkApplication(a)
}

// planRedrive implements server.Extension.PlanRedrive.
func (d *Dispatcher) planRedrive(ctx context.Context, step *proto.Parked, first bool) (findings []wire.Finding) {
	read := d.newPlanReader(ctx)
	routing := read.catalog().routing(nil)
	q := query.DeadLetters{Topic: step.Topic, Group: step.Group, Filter: step.Filter, From: step.From, Max: step.Max}
	if !routing.Outdated(step.Topic, step.Group) {
		// Only a dead letter without a subscription matters, and the engine finds that without loading the others.
		q.Deployment = settings.Unpinned
	}
	seen := map[string]bool{}
	for more := true; more; {
		a := read.query(q)
		for i := range a.Parked {
			if id := a.Parked[i].Delivery.Deployment; !seen[id] {
				seen[id] = true
				findings = append(findings, routing.Redrive(step.Topic, step.Group, id)...)
			}
		}
		q.From, q.Max = a.Next, q.Max-len(a.Parked)
		more = q.Deployment == "" && q.From != 0 && q.Max > 0
	}
	if first {
		// A client may redrive in many requests, so only a dry run examines all dead letters.
		findings = append(findings, routing.Reruns(step.Topic, step.Group, "", true, step.DryRun, read)...)
	}
	return append(findings, read.incomplete()...)
}

// planHandOver returns what a hand-over will repeat, and what it will leave to the old deployment or to nobody.
func (d *Dispatcher) planHandOver(ctx context.Context, c *catalog, m member, left wire.DeploymentDrain) (findings []wire.Finding) {
	read := d.newPlanReader(ctx)
	routing, successors := c.routing(read.schedules()), c.successors(m)
	rest := left
	rest.Groups = nil
	for _, g := range left.Groups {
		if !takesGroup(successors, g) {
			rest.Groups = append(rest.Groups, g)
			continue
		}
		findings = append(findings, routing.Reruns(g.Topic, g.ConsumerGroup, m.ID, false, true, read)...)
		findings = append(findings, routing.Reruns(g.Topic, g.ConsumerGroup, m.ID, true, true, read)...)
	}
	return slices.Concat(findings, routing.Deployment(&rest), read.incomplete())
}
