package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) clusterFinalizeCommand() *cobra.Command {
	return a.verb("finalize", "Enable a new release's features after an upgrade", `Raises the cluster's feature level to the highest that every member supports. Run it after all nodes are
upgraded. Until then the cluster writes nothing that the older release cannot read, and you can downgrade;
afterwards nodes of the older release are refused. It fails while a member is unreachable.

With cells, it checks all of them first, and then finalizes each, the first cell last.`, `
			tercet cluster finalize
			tercet cluster finalize --server http://127.0.0.1:7302
			tercet cluster finalize -o json | jq .featureLevel`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			all, err := cl.Cells(ctx)
			if err != nil {
				return err
			}
			if len(all.Cells) > 0 && !all.Detached {
				// A node that is cut off may not know every cell.
				first := cl.CellClients(ctx, all.Cells[:1])[0]
				if latest, err := first.Cells(ctx); err != nil {
					return fmt.Errorf("no cell was finalized: cell 0: %w", err)
				} else if len(latest.Cells) > 0 && latest.Cells[0].ClusterID == all.Cells[0].ClusterID {
					all = latest
				}
				return a.finalizeCells(ctx, all.Cells, cl.CellClients(ctx, all.Cells))
			}
			s, err := cl.Finalize(ctx)
			if err != nil {
				return err
			}
			if old := olderNodes(s.Nodes); len(old) > 0 {
				a.Note("warning: the feature level stays at %d until you upgrade %s and finalize again", s.Level, strings.Join(old, ", "))
			}
			return a.printCluster(s)
		})
}

// olderNodes names the members that support a lower feature level than another.
func olderNodes(nodes []wire.ClusterNode) (ids []string) {
	for _, n := range nodes {
		if n.LevelMax > 0 && slices.ContainsFunc(nodes, func(o wire.ClusterNode) bool { return o.LevelMax > n.LevelMax }) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// finalizeCells finalizes the first cell last, because the others copy its configuration and must be able to store it.
func (a *app) finalizeCells(ctx context.Context, cells []wire.Cell, clients []*api.Client) error {
	if err := checkFinalize(ctx, cells, clients); err != nil {
		return fmt.Errorf("no cell was finalized: %w", err)
	}
	for i, cell := range slices.Backward(cells) {
		s, err := clients[i].Finalize(ctx)
		if err == nil {
			err = api.CheckCell(cell, s.ClusterID)
		}
		if err != nil {
			return fmt.Errorf("cell %d: %w; run the command again to finalize the remaining cells", cell.ID, err)
		}
		if err := a.Printf(struct {
			Cell int `json:"cell"`
			wire.Cluster
		}{cell.ID, s}, "cell %d is at feature level %d\n", cell.ID, s.Level); err != nil {
			return err
		}
	}
	return nil
}

// checkFinalize fails unless every node of every cell is reachable, and all cells would reach the same level.
func checkFinalize(ctx context.Context, cells []wire.Cell, clients []*api.Client) (problems error) {
	var highest uint32
	statuses := make([]wire.Cluster, len(cells))
	for i, cell := range cells {
		s, err := clients[i].Cluster(ctx)
		if err == nil {
			err = api.CheckCell(cell, s.ClusterID)
		}
		if err != nil {
			return fmt.Errorf("cell %d: %w", cell.ID, err)
		}
		for _, n := range s.Nodes {
			highest = max(highest, n.LevelMax)
		}
		statuses[i] = s
	}
	for i, s := range statuses {
		for _, n := range s.Nodes {
			if n.Unreachable || n.LevelMax == 0 {
				problems = errors.Join(problems, fmt.Errorf("node %s of cell %d is unreachable", n.ID, cells[i].ID))
			} else if n.LevelMax < highest {
				problems = errors.Join(problems, fmt.Errorf("node %s of cell %d supports feature level %d, and others %d: upgrade it", n.ID, cells[i].ID, n.LevelMax, highest))
			}
		}
	}
	if problems != nil {
		return cli.WithExit(cli.ExitPrecondition, problems)
	}
	return nil
}
