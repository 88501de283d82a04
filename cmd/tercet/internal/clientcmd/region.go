package clientcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) regionCommand() *cobra.Command {
	cmd := a.noun("region", "Inspect region failover and set data residency", `
			tercet region status
			tercet region residency patients strict
			tercet parked list tercet:deferred:iad1 relocation`,
		a.verb("status", "Show the neighbouring regions and the messages deferred for them",
			`DEFERRED messages wait here for their home region. PARKED ones were refused by it; list them with
tercet parked list tercet:deferred:REGION relocation.`, `
			tercet region status
			tercet region status --server http://127.0.0.1:7311
			tercet region status -o json | jq '.neighbours[].deferred'`, cobra.NoArgs, nil,
			func(ctx context.Context, cl *api.Client, _ []string) error {
				regions, err := cl.Regions(ctx)
				if err != nil {
					return err
				}
				return a.Print(regions, func(w io.Writer) error { return printRegions(w, regions) })
			}),
		a.verb("residency TOPIC [strict|failover]", "Show or set whether other regions may store a topic's messages",
			`While this region is unavailable, a publish to a strict topic is refused instead of being deferred. Run
this command in the topic's home region. The topic need not exist.`, `
			tercet region residency patients
			tercet region residency patients strict
			tercet region residency patients failover`, cobra.RangeArgs(1, 2), nil, a.residency),
	)
	cmd.GroupID = cli.GroupCluster
	return cmd
}

func (a *app) residency(ctx context.Context, cl *api.Client, args []string) error {
	set := ""
	if len(args) > 1 {
		set = args[1]
	}
	r, err := cl.Residency(ctx, args[0], set)
	if err != nil {
		return err
	}
	if len(r.Unconfirmed) > 0 {
		a.Note("warning: could not tell %s; the old residency applies there until this cluster is reached", strings.Join(r.Unconfirmed, ", "))
	}
	if set != "" && set != r.Residency {
		a.Note("the cluster's --residency %s takes precedence", r.Residency)
	}
	return a.Printf(r, "%s\n", r.Residency)
}

func printRegions(w io.Writer, r wire.Regions) error {
	if _, err := fmt.Fprintf(w, "region %s, residency %s, neighbours: %d\n", r.Region, r.Residency, len(r.Neighbours)); err != nil || len(r.Neighbours) == 0 {
		return err
	}
	rows := [][]string{{"NEIGHBOUR", "STATE", "DEFERRED", "OLDEST", "PARKED", "QUOTA USED", "PROBLEM"}}
	for _, n := range r.Neighbours {
		used := fmt.Sprintf("%d%% of %s", n.DeferredBytes*100/max(n.QuotaBytes, 1), (*cli.ByteSize)(&n.QuotaBytes))
		rows = append(rows, []string{n.Region, n.State, strconv.FormatInt(n.Deferred, 10), n.OldestAt, strconv.FormatInt(n.Parked, 10), used,
			withoutControls(cmp.Or(n.Error, n.RelocationError))})
	}
	return cli.Table(w, rows)
}
