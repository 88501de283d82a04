package control

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

var askRegional = network.Subject[struct{}, bool]{Name: "regional", Repeatable: true}

// RecordRegional sets Installation.Regional. It must succeed before a cell other than the root stores
// a message from another region.
func (c *Control) RecordRegional(ctx context.Context) error {
	if v := c.net.View(); v.Regional || !v.Versioned {
		return nil
	}
	_, err := askRegional.Ask(ctx, c.net, route.Root, struct{}{})
	if err == nil || errs.CodeOf(err) == errs.Unsupported { // an older root has no use for it
		return nil
	}
	return errs.New(errs.CellUnavailable, "the first message from another region needs the first cell").With(err)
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
	const force = "once tercet region status shows no backlog in any neighbouring region, stop the cell and remove it with --force"
	v := c.net.View()
	m := v.Member(cell)
	if m == nil || m.Fresh || !v.Versioned {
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
