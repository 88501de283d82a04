package control

import (
	"context"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// A controller has the steps of an edit that depend on the route's form: versioned, or level4 for a route that
// release 0.3.0 has stored and that is not migrated yet.
type controller interface {
	upgrade(e *edit) error
	manage(request context.Context, e *edit, command proto.Command, implicit bool) (manageResponse, error)
	addHolders(e *edit, s survey, added []route.Cell) error
	forgetHolders(e *edit, lost []route.Cell)
	release(e *edit)
}

// versioned gives routes a desired state.
type versioned struct{ *Control }

func (versioned) upgrade(*edit) error { return nil }

// controllerOf returns a route's controller.
func (c *Control) controllerOf(r *route.Route) controller {
	if r.Desired != nil || !r.Managed || r.Change != nil && neverMoved(r) {
		return versioned{c}
	}
	return level4{c}
}

// raiseLevel records the feature level that all cells have reached.
func (c *Control) raiseLevel(ctx context.Context) error {
	v, level := c.net.View(), c.net.Level()
	if len(v.Cells) < 2 { // the second cell may be older
		level = min(level, feature.Oldest)
	}
	for _, cell := range route.Without(v.IDs(), route.Root) {
		s := c.net.Leader(cell)
		if s == nil {
			return nil
		}
		level = min(level, s.Level)
	}
	if level <= v.MinLevel {
		return nil
	}
	return c.editInstallation(ctx, func(i *network.Installation) error { i.Raise(level); return nil })
}
