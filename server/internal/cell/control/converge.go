package control

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file has the work with which each cell's leader follows the desired state.

const (
	// dropLease is for how long after it was current a cell may drop acknowledged messages.
	dropLease = 2 * time.Second
	// renewEvery is the pause between two renewals of that lease.
	renewEvery = dropLease / 4
)

// routesWhere returns the routes of a view that satisfy a condition.
func routesWhere(v *network.View, wanted func(*route.Route) bool) (routes []*route.Route) {
	for _, r := range v.Routes {
		if wanted(r) {
			routes = append(routes, r)
		}
	}
	return routes
}

// converge brings this cell to the desired state of every route in the view.
func (c *Control) converge(ctx context.Context, v *network.View) error {
	behind := routesWhere(v, func(r *route.Route) bool { return !c.net.Converged(r) })
	return network.Concurrently(slices.Values(behind), copyConcurrency, func(r *route.Route) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		return c.net.Converge(ctx, r)
	})
}

// renewDropLease lets this cell drop acknowledged messages for dropLease from a moment at which it knew
// all groups. A command that does not reach the cell is answered only after that time.
func (c *Control) renewDropLease(ctx context.Context, v *network.View) error {
	dropping := routesWhere(v, func(r *route.Route) bool {
		return r.Desired.Active() && r.Holds(v.Self) && r.Desired.TopicSettings().DropAcknowledged
	})
	if len(dropping) == 0 || !c.net.Up(route.Root) {
		return nil
	}
	term := c.node.Status().Term
	state, err := c.net.Seal(ctx, v.Self, dropping[0].Topic)
	if err == nil {
		err = c.net.PullRoutes(ctx)
	}
	if err == nil {
		err = c.converge(ctx, c.net.View())
	}
	if err == nil {
		renew := seal.Command{Op: seal.Renew, Epoch: term, Number: uint64(state.Now + dropLease.Milliseconds())}
		_, err = c.node.Propose(ctx, raft.Proposal{Command: renew.Encode()})
	}
	return err
}
