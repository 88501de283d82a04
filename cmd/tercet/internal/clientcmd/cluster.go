package clientcmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/client"
	"tercet.dev/tercet/server/wire"
)

func (a *app) clusterCommand(offline []*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Look at the cluster and change its members",
		GroupID: cli.GroupCluster,
		Example: cli.Examples(`
			tercet cluster status
			tercet cluster replace n2
			tercet cluster transfer n3`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		a.clusterStatusCommand(),
		a.memberCommand("add NODE", "Admit a node that waits for admission",
			`Admits the node that was started as NODE with --join and an empty data directory: it first catches up, then
votes. If its zone has a node already, it votes once that one is removed.`, `
			tercet cluster add n4
			tercet cluster add n4 --server http://127.0.0.1:7301
			tercet cluster add n4 -o json | jq -r '.nodes[].id'`,
			true, (*client.Client).AddMember),
		a.memberCommand("remove NODE", "Take a node out of the cluster for good",
			`Takes NODE out of the cluster. It cannot come back by itself; stop it before or after. That is refused if
another node is away and the rest could not go on.`, `
			tercet cluster remove n2
			tercet cluster remove n2 --server http://127.0.0.1:7301
			tercet cluster remove n2 -o json`,
			false, (*client.Client).RemoveMember),
		a.memberCommand("replace NODE", "Replace a node whose data is lost or damaged",
			`Removes NODE as it was and admits the next one that asks under the same name. Then start the node with an
empty data directory:

  tercet server --node-id NODE … --join H:P[,H:P]

The others serve on meanwhile and send it a snapshot.`, `
			tercet cluster replace n2
			tercet cluster replace n2 --server http://127.0.0.1:7301
			tercet cluster replace n2 -o json`,
			true, (*client.Client).ReplaceMember),
		a.joinTokenCommand(),
		a.authorityCommand(),
		a.clusterTransferCommand(),
		a.clusterFinalizeCommand(),
	)
	cmd.AddCommand(offline...)
	return cmd
}

func (a *app) clusterStatusCommand() *cobra.Command {
	var c cli.Connection
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show members, leader, and the zones that are in sync",
		Long:  `Shows the cluster as the node sees it that is asked. How far each node's log is, the leader alone knows of all.`,
		Example: cli.Examples(`
			tercet cluster status
			tercet cluster status --server http://127.0.0.1:7302
			tercet cluster status -o json | jq -r .leader`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, _ []string) error {
			s, err := cl.Cluster(ctx)
			if err != nil {
				return err
			}
			return a.printCluster(s)
		}),
	}
	c.Register(cmd)
	return cmd
}

// printCluster prints the cluster document.
func (a *app) printCluster(s wire.Cluster) error {
	return a.Print(s, func(w io.Writer) error {
		leader := s.Leader
		if leader == "" {
			leader = "none"
		}
		if _, err := fmt.Fprintf(w, "cluster %s, term %d, leader %s, durability %s, feature level %d, in sync: %s\n\n",
			s.ClusterID, s.Term, leader, s.Durability, s.Level, strings.Join(s.InSync, ", ")); err != nil {
			return err
		}
		rows := [][]string{{"NODE", "ZONE", "ROLE", "IN SYNC", "LOG INDEX", "HTTP", "PEER", "DISK FREE"}}
		for _, n := range s.Nodes {
			inSync := "no"
			if n.InSync {
				inSync = "yes"
			}
			rows = append(rows, []string{
				n.ID, n.Zone, n.Role, inSync, cli.OrUnknown(n.MatchIndex != 0, strconv.FormatUint(n.MatchIndex, 10)),
				cli.OrUnknown(n.HTTP != "", n.HTTP), n.Peer, cli.OrUnknown(n.DiskFree != 0, cli.SizeText(n.DiskFree)),
			})
		}
		return cli.Table(w, rows)
	})
}

// memberCommand is a command that changes the membership of one node and prints the cluster as it then is. joins says that
// the node is to become a member, which takes it a moment.
func (a *app) memberCommand(use, short, long, example string, joins bool, change func(*client.Client, context.Context, string) (wire.Cluster, error)) *cobra.Command {
	var c cli.Connection
	cmd := &cobra.Command{
		Use:     use,
		Short:   short,
		Long:    long,
		Example: cli.Examples(example),
		Args:    cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, args []string) error {
			s, err := change(cl, ctx, args[0])
			if err != nil {
				return err
			}
			if member := func(n wire.ClusterNode) bool { return n.ID == args[0] }; joins && !slices.ContainsFunc(s.Nodes, member) {
				a.Note("%s is let in once it asks, with an empty data directory; tercet cluster status shows it then", args[0])
			}
			return a.printCluster(s)
		}),
	}
	c.Register(cmd)
	return cmd
}

func (a *app) clusterTransferCommand() *cobra.Command {
	var c cli.Connection
	cmd := &cobra.Command{
		Use:   "transfer [NODE]",
		Short: "Hand leadership to another node",
		Long:  `Hands leadership to NODE, or to the most advanced of the others.`,
		Example: cli.Examples(`
			tercet cluster transfer
			tercet cluster transfer n3
			tercet cluster transfer n3 -o json | jq -r .leader`),
		Args: cobra.MaximumNArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, args []string) error {
			to := ""
			if len(args) > 0 {
				to = args[0]
			}
			s, err := cl.Transfer(ctx, to)
			if err != nil {
				return err
			}
			return a.printCluster(s)
		}),
	}
	c.Register(cmd)
	return cmd
}

func (a *app) clusterFinalizeCommand() *cobra.Command {
	var c cli.Connection
	cmd := &cobra.Command{
		Use:   "finalize",
		Short: "Put what a newer release can do into use",
		Long: `Raises the cluster's feature level to what every member's release knows, after all nodes were upgraded.
Until then nothing is written that the older release does not understand, and the upgrade can be taken
back; afterwards nodes of the older release are refused. While a member is away nothing is changed.`,
		Example: cli.Examples(`
			tercet cluster finalize
			tercet cluster finalize --server http://127.0.0.1:7302
			tercet cluster finalize -o json | jq .featureLevel`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, _ []string) error {
			s, err := cl.Finalize(ctx)
			if err != nil {
				return err
			}
			return a.printCluster(s)
		}),
	}
	c.Register(cmd)
	return cmd
}
