package push

import (
	"context"
	"net/http"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// New code gets a pruned deployment's messages through a retiring subscription that is pinned to that
// deployment, and is otherwise a copy of its successor's. The group stays, so nothing finished is repeated.

// successors returns the subscriptions that take over a pruned deployment's routes.
func (c *catalog) successors(m member) (subs []*Subscription) {
	for _, s := range c.subs {
		if s.Source != m.app.Name || s.Retiring || m.Routes[s.route()] == "" {
			continue
		}
		if next := m.app.Successor(m.Deployment, s.route()); next != nil && next.ID == s.Deployment {
			subs = append(subs, s)
		}
	}
	return subs
}

// follow points a pruned deployment's subscriptions at its successors, and creates those that are
// missing for the messages left.
func (d *Dispatcher) follow(ctx context.Context, c *catalog, m member, left []wire.DrainGroup) error {
	changed := false
	for _, successor := range c.successors(m) {
		next := *successor
		next.ID, next.Deployment, next.Retiring = SubscriptionID(next.Topic, next.Group, m.ID), m.ID, true
		next.ChangedAt, next.Revision = d.changeTime(nil), 0
		unpushed := func(g wire.DrainGroup) bool {
			return g.SubscriptionID == "" && next.route().Takes(g.Topic, g.ConsumerGroup)
		}
		i := slices.IndexFunc(m.subs, func(s *Subscription) bool { return s.ID == next.ID })
		switch {
		case i >= 0 && !next.same(m.subs[i]):
			next.CreatedAt, next.ChangedAt, next.Revision = m.subs[i].CreatedAt, d.changeTime(m.subs[i]), m.subs[i].Revision
		case i < 0 && slices.ContainsFunc(left, unpushed):
			next.CreatedAt = next.ChangedAt
		default:
			continue
		}
		if err := d.store(ctx, &next, next.Revision); err != nil {
			d.confirmSettings(ctx, &next) // a rollback may have stored it first
			if stored, _ := find(ctx, d.backend, next.ID); stored == nil || !stored.same(&next) {
				return err
			}
		}
		changed = true
		d.log.Info("handed a route over", "subscription", next.ID, "deployment", m.ID, "successor", successor.Deployment)
	}
	if changed {
		d.reconcileEverywhere(ctx)
	}
	return nil
}

// serveHandOver gives a pruned deployment's unfinished messages and dead letters to the current one.
// GET returns only the plan.
func (d *Dispatcher) serveHandOver(call *server.Call) (int, any, error) {
	ctx, id := call.Context(), call.Param("deployment")
	c, err := load(ctx, d.backend)
	if err != nil {
		return 0, nil, err
	}
	name := call.Query().Get("application")
	members := slices.DeleteFunc(c.membersWith(id), func(m member) bool { return name != "" && m.app.Name != name })
	switch {
	case len(members) == 0:
		return 0, nil, errs.New(errs.NotFound, "no application has the deployment %.300q; only a manifest with a source records its deployments", id)
	case len(members) > 1:
		return 0, nil, errs.New(errs.Precondition, "%d applications have the deployment %s; name yours with --application or ?application=", len(members), id)
	}
	m, out := members[0], wire.HandOverResult{Skipped: []wire.DrainGroup{}}
	if err := allowsApplication(call, m.app); err != nil {
		return 0, nil, err
	}
	if m.state() == wire.DeploymentActive {
		return 0, nil, errs.New(errs.Precondition, "deployment %s is still active; apply its successor's manifest with --prune first", id)
	}
	left, _, err := d.workOf(ctx, c, m)
	if err != nil {
		return 0, nil, err
	}
	m.HandOver = true
	left.Application, left.State = m.app.Name, m.state()
	out.Findings = readable(call, d.planHandOver(ctx, c, m, left))
	if call.Request().Method != http.MethodPost {
		return http.StatusOK, wire.Plan{Findings: out.Findings}, nil
	}
	if err := d.handOver(ctx, c, m, left.Groups, &out); err != nil {
		return 0, nil, errs.New(errs.OutcomeUnknown, "the hand-over ended early, after %d dead letters; repeat it: %s", out.Redriven, errs.From(err).Text()).With(err)
	}
	return http.StatusOK, out, nil
}

func (d *Dispatcher) handOver(ctx context.Context, c *catalog, m member, left []wire.DrainGroup, out *wire.HandOverResult) error {
	if err := d.follow(ctx, c, m, left); err != nil {
		return err
	}
	if err := d.editMember(ctx, m, func(_ *application.Record, stored *application.Deployment) { stored.HandOver = true }); err != nil {
		return err
	}
	successors := c.successors(m)
	for _, g := range left {
		if !takesGroup(successors, g) {
			// A polling group is only a finding, because the state does not show whether its consumers are running.
			if m.Takes(g.Topic, g.ConsumerGroup) {
				out.Skipped = append(out.Skipped, g)
			}
		} else if err := d.redrive(ctx, g, m.ID, out); err != nil {
			return err
		}
	}
	return nil
}

func takesGroup(subs []*Subscription, g wire.DrainGroup) bool {
	return slices.ContainsFunc(subs, func(s *Subscription) bool { return s.route().Takes(g.Topic, g.ConsumerGroup) })
}

// redriveReserve is the part of a request's time in which a hand-over starts no further step.
const redriveReserve = 2 * time.Second

// redrive redrives one deployment's dead letters in a group.
func (d *Dispatcher) redrive(ctx context.Context, g wire.DrainGroup, deployment string, out *wire.HandOverResult) error {
	b, q := d.allCells(), query.DeadLetters{Topic: g.Topic, Group: g.ConsumerGroup, Max: pageMax}
	for more := g.Parked > 0; more; more = q.From != 0 {
		if until, limited := ctx.Deadline(); limited && time.Until(until) < redriveReserve && out.Redriven > 0 {
			out.More = true
			return nil
		}
		a, err := query.Read(ctx, b, q)
		if err != nil {
			return err
		}
		command := proto.Parked{Topic: g.Topic, Group: g.ConsumerGroup, Op: proto.Redrive, Max: pageMax}
		for i := range a.Parked {
			if message := &a.Parked[i].Delivery; message.Deployment == deployment {
				command.Filter.IDs = append(command.Filter.IDs, message.ID)
			}
		}
		q.From = a.Next
		if len(command.Filter.IDs) > 0 {
			reply, err := apply(ctx, b, &command)
			out.Redriven += reply.Count
			if err != nil {
				return err
			}
		}
	}
	return nil
}
