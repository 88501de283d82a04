package clientcmd

import (
	"context"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/server/api"
)

func (a *app) clusterResetDateCommand() *cobra.Command {
	return a.verb("reset-date", "Correct a date that wrong clocks have left ahead", `The cluster's date never goes back by itself, so timestamps and schedules stand still after clocks that
were ahead. Correct the clocks first; this command then lowers the date to theirs. No stream's ID
decreases, and no tick is published again. It is safe to repeat.

With cells, it resets only the cell of --server.`, `
			tercet cluster reset-date
			tercet cluster reset-date --server http://127.0.0.1:7302
			tercet cluster reset-date && tercet doctor`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			if err := cl.ResetDate(ctx); err != nil {
				return err
			}
			return a.Printf(map[string]bool{"reset": true}, "the cluster's date follows the nodes' clocks\n")
		})
}
