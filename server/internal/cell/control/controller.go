package control

import (
	"context"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// A controller has the steps in which the two protocols between cells differ: versioned, and level4 for
// an installation with a cell of 0.3.0.
type controller interface {
	// Steps of an edit.
	upgrade(e *edit) error
	manage(request context.Context, e *edit, command proto.Command, implicit bool) (manageResponse, error)
	addHolders(e *edit, s survey, added []route.Cell) error
	forgetHolders(e *edit, lost []route.Cell)
	release(e *edit)

	// Steps for the installation.
	copyTable(ctx context.Context, table, key string) error
	outdated(table string, own, root *network.Status) bool
	free(ctx context.Context, v *network.View) error
	recordRegional(ctx context.Context)
	checkOrigins(ctx context.Context, cell route.Cell) error

	// Steps of a restore.
	stampBackup(ctx context.Context, v *network.View) error
	repeatReleases(ctx context.Context, others []*network.Member) error
	handOver(ctx context.Context) error
	bringUpToDate(ctx context.Context, cell route.Cell) error
}

// versioned gives routes a desired state, and copied tables a stamp.
type versioned struct{ *Control }

func (versioned) upgrade(*edit) error { return nil }

// controller returns the installation's controller.
func (c *Control) controller() controller { return c.controllerOf(route.Default) }

// controllerOf returns a route's controller. A route of level 4 keeps its own until it is upgraded.
func (c *Control) controllerOf(r *route.Route) controller {
	if r.Desired != nil || c.net.View().Versioned && (!r.Managed || r.Change != nil && neverMoved(r)) {
		return versioned{c}
	}
	return level4{c}
}

// raiseLevel records the feature level that all cells have reached.
func (c *Control) raiseLevel(ctx context.Context) error {
	v, level := c.net.View(), c.node.FeatureLevel()
	if len(v.Cells) < 2 { // the second cell may be older
		level = min(level, feature.Level5)
	}
	for _, cell := range route.Without(v.IDs(), route.Root) {
		s := c.net.Leader(cell)
		if s == nil {
			return nil
		}
		level = min(level, s.Level)
	}
	if level <= v.Level() {
		return nil
	}
	return c.editInstallation(ctx, func(i *network.Installation) error { i.Raise(level); return nil })
}
