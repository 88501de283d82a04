package control

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

var askRegional = network.Subject[struct{}, bool]{Name: "regional", Repeatable: true, Timeout: copyTimeout}

// RecordRegional sets Installation.Regional, before a cell other than the root stores a message from
// another region. If the root is down, the cell's leader does it later.
func (c *Control) RecordRegional(ctx context.Context) {
	if !c.net.View().Regional && c.net.Up(route.Root) {
		_, _ = askRegional.Ask(ctx, c.net, route.Root, struct{}{}) // recordOrigins tries again
	}
}

// recordOrigins calls RecordRegional if this cell holds the keys of other regions' messages.
func (c *Control) recordOrigins(ctx context.Context, v *network.View) error {
	if v.Self == route.Root || v.Regional {
		return nil
	}
	if s, err := c.net.Origins(ctx, v.Self, ""); err == nil && s.IdempotentUntil > s.Now {
		c.RecordRegional(ctx)
	}
	return nil
}

func (c *Control) serveRegional(ctx context.Context, _ struct{}) (bool, error) {
	unlock, err := c.lock(ctx, "record regional") // no topic has this name
	if err != nil {
		return false, err
	}
	defer unlock()
	if c.net.View().Regional {
		return true, nil
	}
	return true, c.editInstallation(ctx, func(i *network.Installation) error { i.Regional = true; return nil })
}

// checkOrigins returns an error unless a cell is known to be of no use in recognising another
// region's retries.
func (c *Control) checkOrigins(ctx context.Context, cell route.Cell) error {
	const force = "once tercet region status --server NEIGHBOUR shows no backlog in any neighbouring region, stop the cell and remove it with --force"
	v := c.net.View()
	m := v.Member(cell)
	if m == nil || m.Fresh {
		return nil
	}
	if m.State != wire.CellJoining && c.net.Up(cell) {
		s, err := c.net.Origins(ctx, cell, "")
		if left := time.Duration(s.IdempotentUntil-s.Now) * time.Millisecond; left > 0 {
			return refuse("wait; or, "+force, "cell %d holds the idempotency keys of other regions' messages for another %v",
				cell, left.Truncate(time.Second)+time.Second)
		}
		if errs.CodeOf(err) != errs.CellUnavailable {
			return err
		}
	}
	if v.Regional {
		return refuse("start the cell or add it again; or, "+force,
			"cell %d is unavailable, and may hold the idempotency keys of other regions' messages", cell)
	}
	return nil
}
