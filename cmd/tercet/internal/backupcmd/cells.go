package backupcmd

import (
	"context"
	"fmt"
	"slices"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/wire"
)

// createdSet is a new backup of all cells in JSON output.
type createdSet struct {
	ID          string    `json:"id"`
	Bytes       int64     `json:"bytes"`
	CopiedBytes int64     `json:"copiedBytes"`
	Cells       []created `json:"cells"`
}

// createSet backs up every cell from its own nodes.
func (c *creator) createSet(ctx context.Context, cl *api.Client, cells []wire.Cell) error {
	preferPreviousNodes(ctx, c.store, cells)
	clients := cl.CellClients(ctx, cells)
	var in backup.Installation
	for _, cell := range cells {
		in.Cells = append(in.Cells, cell.ID)
	}
	out := createdSet{Cells: make([]created, len(cells))}
	in.Create = func(ctx context.Context, id int) (*backup.Manifest, error) {
		i := slices.Index(in.Cells, id)
		o := c.options
		o.Cell, o.CheckCluster = &id, func(clusterID string) error { return api.CheckCell(cells[i], clusterID) }
		result, err := c.createOne(ctx, clients[i], o)
		if err != nil {
			return nil, err
		}
		c.Note("cell %d: %s", id, describe(result))
		out.Cells[i] = summarizeCreated(result)
		out.Bytes, out.CopiedBytes = out.Bytes+result.Size(), out.CopiedBytes+result.CopiedBytes
		return result.Manifest, nil
	}
	in.Routes = func(ctx context.Context) (map[string]uint64, error) {
		routes, err := clients[0].Routes(ctx)
		epochs := make(map[string]uint64, len(routes))
		for _, r := range routes {
			epochs[r.Topic] = r.Epoch
		}
		return epochs, err
	}
	set, err := backup.CreateSet(ctx, c.store, in, c.options.EncryptTo)
	if err != nil {
		return err
	}
	out.ID = set.ID()
	if err := c.report(out, "created backup set %s of all cells: %s, of which %s new", out.ID, cli.SizeText(out.Bytes), cli.SizeText(out.CopiedBytes)); err != nil {
		return err
	}
	now, _ := clients[0].Cells(ctx) // the set is complete even if this fails
	for _, cell := range now.Cells {
		if !slices.Contains(in.Cells, cell.ID) {
			return fmt.Errorf("cell %d was added during the backup and is not in it; run the command again", cell.ID)
		}
	}
	return nil
}

// preferPreviousNodes moves the node of each cell's newest backup to the front, because backups of different nodes share little data.
func preferPreviousNodes(ctx context.Context, s backup.Store, cells []wire.Cell) {
	all, _ := backup.List(ctx, s) // an unreadable manifest only costs a larger transfer
	previous := make(map[string]string)
	for _, m := range all {
		previous[m.Cluster] = m.Node
	}
	for _, cell := range cells {
		rank := func(n wire.CellNode) int {
			switch {
			case n.ID == previous[cell.ClusterID]:
				return 0
			case !n.Leader:
				return 1
			}
			return 2
		}
		slices.SortStableFunc(cell.Nodes, func(a, b wire.CellNode) int { return rank(a) - rank(b) })
	}
}

// noteDetached tells the user what a restored cell needs before it serves.
func (a *app) noteDetached(cell int) {
	if cell == 0 {
		a.Note("the first cell serves no messages until you add it again, before any other restored cell: tercet cell add URL --server URL, both with its own address")
		return
	}
	a.Note("cell %d serves no messages until you add it again: tercet cell add URL --server FIRST-CELL", cell)
}
