package control

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
)

// free deletes the routes that have been released, once every cell has confirmed that.
func (c *Control) free(ctx context.Context, v *network.View) error {
	if !v.Versioned || len(c.up(v.IDs())) < len(v.Cells) {
		return nil
	}
	var mu sync.Mutex
	var unused []*edit
	failure := c.editAll(ctx, routesWhere(v, func(r *route.Route) bool { return r.Unused() || vacant(r) }), func(e *edit) error {
		if err := e.releaseVacant(); err != nil || !e.Unused() || e.revision == 0 {
			return err
		}
		if e.Desired != nil {
			e.offer()
		}
		if len(e.pending) == 0 {
			mu.Lock()
			defer mu.Unlock()
			unused = append(unused, e)
		}
		return nil
	})
	if len(unused) == 0 {
		return failure
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	err := c.editInstallation(ctx, func(i *network.Installation) error {
		for _, e := range unused {
			i.Freed.Cover(e.Version, e.Epoch)
		}
		return nil
	})
	if err != nil {
		return err
	}
	defer c.Distribute(ctx, network.RoutesTable, "")
	return cmp.Or(failure, network.Concurrently(slices.Values(unused), copyConcurrency, func(e *edit) error {
		_, err := c.net.Write(ctx, &engine.Document{Table: network.RoutesTable, Key: e.Topic, Delete: true, IfRevision: e.revision})
		return err
	}))
}

// vacant reports whether a route may serve no purpose: its topic was deleted while it was pinned or
// before it had a desired state, or it has never left the root.
func vacant(r *route.Route) bool {
	return r.Desired.Active() && !r.Unfinished() && !r.SettingsLost && (!r.Desired.Exists() && !r.Pinned || neverMoved(r))
}

func neverMoved(r *route.Route) bool {
	return r.ChangedAt.IsZero() && slices.Equal(r.Holders(), []route.Cell{route.Root})
}

// releaseVacant releases a vacant route, unless a publish has created its topic again.
func (e *edit) releaseVacant() error {
	if !vacant(e.Route) {
		return nil
	}
	if !neverMoved(e.Route) {
		if err := e.fencePublishes(); err != nil {
			return err
		}
		parts, err := e.c.readParts(e.ctx, e.Holders(), e.Topic)
		if err = cmp.Or(err, e.importParts(parts)); err != nil {
			return e.unfence(err)
		}
		if e.Desired.Exists() {
			return e.resume()
		}
	}
	e.Release()
	return e.publish()
}
