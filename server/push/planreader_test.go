package push

import (
	"context"
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

// unreadableGroup fails the queries for the group "unreadable".
type unreadableGroup struct{ *raft.Node }

func (b unreadableGroup) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Group == "unreadable" {
		return proto.Answer{}, errs.Of(errs.NoLeader)
	}
	return b.Node.Query(ctx, q)
}

func TestIncompletePlanHasOnlyCertainErrors(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	r, app := newRigWith(t, node, unreadableGroup{node}, loopback), newEndpointServer(t)
	r.d.schedules = func(context.Context) ([]wire.PlanSchedule, error) { return nil, errs.Of(errs.NoLeader) }
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, Source: "shop", Paused: true})
	r.create(wire.Subscription{Topic: "ticks", ConsumerGroup: "g", URL: app.URL, Source: "shop", DeploymentID: "d1"})
	r.publish("t", "m")
	for group, refused := range map[string]bool{"new": true, "unreadable": false} {
		// The schedule is an error only if it is new, and the message is stranded only if the group is.
		plan, err := r.Plan(t.Context(), wire.PlanRequest{Source: "shop", Prune: true,
			Subscriptions: []wire.PlanSubscription{{Topic: "t", ConsumerGroup: group, URL: app.URL, Start: "end"}},
			Schedules:     []wire.PlanSchedule{{Name: "daily", Topic: "ticks", Source: "shop"}},
		})
		incomplete := slices.ContainsFunc(plan.Findings, func(f wire.Finding) bool { return f.Kind == wire.FindingIncomplete })
		hasError := slices.ContainsFunc(plan.Findings, func(f wire.Finding) bool { return f.Severity == wire.SeverityError })
		if err != nil || !plan.ErrorsCertain || !incomplete || hasError != refused {
			t.Errorf("group %s: %+v, %v", group, plan, err)
		}
	}
}
