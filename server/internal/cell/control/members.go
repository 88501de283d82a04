package control

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// members returns the records of all cells, removed ones included, in order.
func (c *Control) members(ctx context.Context) (all []network.Member, err error) {
	documents, err := c.net.Read(ctx, route.Root, network.CellsTable, "")
	for _, d := range documents {
		var m network.Member
		if d.Key != network.InstallationKey && err == nil {
			err = json.Unmarshal(d.Value, &m)
			all = append(all, m)
		}
	}
	return all, err
}

// editDocument changes a document in this cell's table of cells. It returns errs.NotFound if there is none.
func editDocument[T any](ctx context.Context, c *Control, key string, change func(*T) error) (*T, error) {
	for {
		value := new(T)
		revision, err := c.net.Get(ctx, c.net.View().Self, network.CellsTable, key, value)
		if err == nil && revision == 0 {
			err = errs.Of(errs.NotFound)
		}
		if err == nil {
			err = change(value)
		}
		if err == nil {
			_, err = c.net.Put(ctx, network.CellsTable, key, value, revision)
		}
		if err == nil {
			_ = c.net.Load(ctx) // the view follows by itself, a little later
		}
		if errs.CodeOf(err) != errs.Conflict {
			return value, err
		}
	}
}

func (c *Control) editMember(ctx context.Context, cell route.Cell, change func(*network.Member) error) (*network.Member, error) {
	m, err := editDocument(ctx, c, network.MemberKey(cell), change)
	if errs.CodeOf(err) == errs.NotFound {
		err = errNoCell(cell)
	}
	return m, err
}

func errNoCell(cell route.Cell) error {
	return errs.New(errs.NotFound, "there is no cell %d", cell).WithHint("tercet cell list shows the cells")
}

// SetDraining starts or stops moving all topics away from a cell. It runs on a node of the root.
func (c *Control) SetDraining(ctx context.Context, cell route.Cell, draining bool) (*network.Member, error) {
	m, err := c.editMember(ctx, cell, func(m *network.Member) error {
		switch {
		case m.State == network.Removed:
			return errNoCell(cell)
		case m.State == wire.CellJoining:
			return refuse("add it again, or remove it", "cell %d has not finished joining", cell)
		case cell == route.Root && draining:
			return refuse("move its topics one by one", "the first cell holds the configuration and every new topic, and cannot be drained")
		}
		m.State = wire.CellActive
		if draining {
			m.State = wire.CellDraining
		}
		return nil
	})
	if err == nil {
		c.Distribute(ctx, network.CellsTable, "")
	}
	return m, err
}

// Remove takes a cell that holds nothing out of the installation, and revokes its key. It runs on a node of the root. With lost, the cell
// must be unreachable instead, and what it holds is given up.
func (c *Control) Remove(ctx context.Context, cell route.Cell, lost bool) error {
	if cell == route.Root {
		return refuse("if it is lost, restore it: tercet backup restore DEST --cell 0 --live", "the first cell cannot be removed")
	}
	if m := c.net.View().Member(cell); lost && m != nil && c.net.Runs(ctx, m) {
		return refuse(c.drainHint(cell)+"; to give up its messages, stop all its nodes",
			"a node of cell %d is still running", cell)
	}
	unused := func() error {
		if err := c.net.Load(ctx); err != nil || lost {
			return err
		}
		if err := c.checkUnused(cell); err != nil {
			return err
		}
		return c.checkOrigins(ctx, cell)
	}
	// No change of route chooses a draining cell, so the second check is final.
	_, err := c.editMember(ctx, cell, func(m *network.Member) error {
		if m.State == wire.CellActive {
			m.State = wire.CellDraining
		}
		return unused()
	})
	if err == nil {
		_, err = c.editMember(ctx, cell, func(m *network.Member) error {
			m.State, m.Nodes = network.Removed, nil
			return unused()
		})
	}
	if err != nil {
		return err
	}
	c.Distribute(ctx, network.CellsTable, "")
	c.log.Info("cell removed", "cell", cell, "forced", lost)
	// A restored root must first adopt the other cells' routes, which a new version of its own would hide.
	if v := c.net.View(); v.Is(network.Serving) {
		using := routesWhere(v, func(r *route.Route) bool { return r.Uses([]route.Cell{cell}) })
		_ = c.editAll(ctx, using, (*edit).finish) // the root's leader does what is left
	}
	return nil
}

// checkUnused returns an error unless a cell is known to hold no topic.
func (c *Control) checkUnused(cell route.Cell) error {
	v := c.net.View()
	if m := v.Member(cell); m != nil && (!v.Is(network.Serving) || m.Returned) {
		return refuse("start or add every cell first; tercet doctor says what to do about one that is lost",
			"the first cell has been restored, and does not know yet which topics cell %d holds", cell)
	}
	for topic, r := range v.Routes {
		if !r.Uses([]route.Cell{cell}) {
			continue
		}
		hint := c.drainHint(cell)
		if slices.Contains(r.Draining, cell) && r.Change == nil {
			return refuse(hint, "cell %d still holds messages or idempotency keys of topic %s", cell, topic)
		}
		if r.Pinned {
			hint = "a drain leaves pinned topics, so run " + shell.Command("tercet topic unpin %s", topic) + "; " + hint
		}
		return refuse(hint, "cell %d takes the messages of topic %s", cell, topic)
	}
	return nil
}

// drainHint says how to empty a cell without losing a message.
func (c *Control) drainHint(cell route.Cell) string {
	if !c.net.Up(cell) {
		return "the cell must be up to be drained, and tercet doctor says how to bring it back"
	}
	return fmt.Sprintf("drain the cell: tercet cell drain %d --wait", cell)
}

// SetBalancer changes the balancer's settings. It runs on a node of the root.
func (c *Control) SetBalancer(ctx context.Context, change func(*wire.Balancer)) error {
	err := c.editInstallation(ctx, func(i *network.Installation) error {
		change(&i.Balancer)
		switch b := i.Balancer; {
		case b.CPU <= 0 || b.CPU > 1 || b.Disk <= 0 || b.Disk > 1:
			return errs.New(errs.InvalidBody, "cpu and disk must be above 0 and at most 1")
		case b.LogBytesPerSecond <= 0:
			return errs.New(errs.InvalidBody, "logBytesPerSecond must be above 0")
		case b.WindowSeconds < 1 || b.WindowSeconds > 86400:
			return errs.New(errs.InvalidBody, "windowSeconds must be from 1 to 86400")
		}
		return nil
	})
	if errs.CodeOf(err) == errs.NotFound {
		return refuse("add a cell first: tercet cell add", "a single cluster has no balancer")
	}
	return err
}

// editInstallation changes what is common to all cells, and has them copy it.
func (c *Control) editInstallation(ctx context.Context, change func(*network.Installation) error) error {
	_, err := editDocument(ctx, c, network.InstallationKey, change)
	if err == nil {
		c.Distribute(ctx, network.CellsTable, "")
	}
	return err
}
