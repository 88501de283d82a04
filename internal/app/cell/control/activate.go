package control

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/link"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/seal"
	"tercet.dev/tercet/server/wire"
)

// versionSkip is added to the versions of a restored root's routes. The lost root may have numbered commands that no copy of a route shows.
const versionSkip = 1 << 10

func (c *Control) serveActivate(ctx context.Context, caller link.Key, _ bool) (*network.Member, error) {
	v := c.net.View()
	i := slices.IndexFunc(v.Cells, func(m *network.Member) bool { return bytes.Equal(m.Key, caller[:]) })
	if i < 0 {
		return nil, errs.Of(errs.CellUnavailable)
	}
	m, err := c.editMember(ctx, v.Cells[i].ID, func(m *network.Member) error { m.Fresh = false; return nil })
	if err != nil {
		return nil, err
	}
	if c.net.View().Member(route.Root).State == wire.CellJoining {
		err = c.resumeRoot(ctx)
	} else {
		err = c.activate(ctx, m.ID)
	}
	return cmp.Or(c.net.View().Member(m.ID), m), err
}

// activate brings a joining cell's seals and groups up to date, and then lets it serve.
func (c *Control) activate(ctx context.Context, cell route.Cell) error {
	v := c.net.View()
	if m := v.Member(cell); m == nil || m.State != wire.CellJoining || m.Fresh {
		return nil
	}
	for topic, r := range v.Routes {
		if r.Managed {
			if _, err := c.edit(ctx, topic, func(e *edit) error { return e.catchUp(cell) }); err != nil {
				return err
			}
		}
	}
	_, err := c.editMember(ctx, cell, func(m *network.Member) error {
		if m.State == wire.CellJoining {
			m.State = wire.CellActive
		}
		return nil
	})
	if err != nil {
		return err
	}
	_ = c.loadEverywhere(ctx) // the others follow by themselves
	c.Distribute(ctx, network.CellsTable, "")
	for until := time.Now().Add(copyTimeout); !c.net.Up(cell) && time.Now().Before(until); {
		network.Sleep(ctx, 10*time.Millisecond)
	}
	c.log.Info("cell added", "cell", cell)
	return nil
}

// catchUp gives a cell that may have been restored the topic's current seal, settings and groups.
func (e *edit) catchUp(cell route.Cell) error {
	own, err := e.c.readPart(e.ctx, cell, e.Topic)
	if err != nil || own == nil && !e.Holds(cell) && cell != route.Root {
		return err
	}
	if !e.Holds(cell) && !own.empty() {
		e.Draining = route.Union(e.Draining, []route.Cell{cell})
	}
	// The commands that wait are applied first, because a higher number would fence them.
	for _, command := range e.Commands {
		if err := e.send(cell, seal.ManageOnce, command.Number, command.For(cell)); errs.CodeOf(err) == errs.CellUnavailable {
			return err
		}
	}
	if err = e.publish(); err == nil {
		err = e.raise([]route.Cell{cell})
	}
	for _, source := range route.Without(e.Holders(), cell) {
		if err == nil && e.Holds(cell) && (source == route.Root || e.c.net.Up(source)) {
			var current *part
			if current, err = e.c.readPart(e.ctx, source, e.Topic); err == nil {
				return e.copySettings(cell, current, source)
			}
		}
	}
	return err
}

// reattachRoot makes a restored or recovered cluster the root. It stays in the state joining until resumeRoot succeeds.
func (c *Control) reattachRoot(ctx context.Context, request joinRequest) (*network.Member, error) {
	v := c.net.View()
	if v.Cells == nil || v.Refusal == nil {
		return nil, refuse("give the URL of a node of the new cluster", "this cluster is the first cell already")
	}
	identity, err := c.identity(ctx)
	if err == nil {
		err = c.useToken(ctx, request.Secret, identity.Key)
	}
	if err != nil {
		return nil, err
	}
	if v.Detached && c.net.Runs(ctx, v.Member(route.Root)) {
		return nil, errStillRunning(route.Root)
	}
	_, err = c.editMember(ctx, route.Root, func(m *network.Member) error {
		m.State, m.ClusterID, m.Nodes = wire.CellJoining, request.ClusterID, request.Nodes
		return nil
	})
	if err == nil {
		_ = c.loadEverywhere(ctx) // the others follow by themselves
		err = c.resumeRoot(ctx)
	}
	return c.net.View().Member(route.Root), err
}

// resumeRoot activates a reattached root, and the cells that wait for it, once it has read the routes of every cell. Any of them may have
// newer routes than the root's backup.
func (c *Control) resumeRoot(ctx context.Context) error {
	if c.net.View().Member(route.Root).State != wire.CellJoining {
		return nil
	}
	unlock, err := c.lock(ctx, "") // no topic has this name
	if err != nil {
		return err
	}
	defer unlock()
	v := c.net.View()
	if v.Member(route.Root).State != wire.CellJoining {
		return nil
	}
	others := route.Without(v.IDs(), route.Root)
	lists, failures := network.Each(others, func(cell route.Cell) ([]engine.StoredDocument, error) {
		return c.net.Read(ctx, cell, network.RoutesTable, "")
	})
	if cmp.Or(failures...) != nil {
		return nil
	}
	for _, d := range slices.Concat(lists...) {
		if r := routeOf(d); r.Version > c.net.View().Route(r.Topic).Version {
			if _, err := c.serveAdopt(ctx, r); err != nil {
				return err
			}
		}
	}
	for topic := range c.net.View().Routes {
		if _, err := c.edit(ctx, topic, func(e *edit) error { e.Version += versionSkip; return e.save() }); err != nil {
			return err
		}
	}
	// The root is last, since its state makes a later pass repeat all this.
	for _, cell := range append(others, route.Root) {
		if err := c.activate(ctx, cell); err != nil {
			return err
		}
	}
	return nil
}
