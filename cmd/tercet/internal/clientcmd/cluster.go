package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) clusterCommand(offline []*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Set up a cluster, show it and change its members",
		GroupID: cli.GroupCluster,
		Example: cli.Examples(`
			tercet cluster status
			tercet cluster replace n2
			tercet cluster transfer n3`),
	}
	cmd.AddCommand(
		a.clusterStatusCommand(),
		a.memberCommand("add NODE", "Add a node to the cluster",
			`Lets NODE join within the next 24 hours. Start it, before or after this command, with an empty data directory
and --join. If the cluster issues node certificates, it also needs a --peer-token from
'tercet cluster token create NODE'.

The node catches up as a non-voter and then becomes a voter. If its zone already has a voter, it waits until
that one is removed.`, `
			tercet cluster add n4
			tercet cluster add n4 --server http://127.0.0.1:7301
			tercet cluster add n4 -o json | jq -r '.nodes[].id'`,
			true, (*api.Client).AddMember),
		a.memberCommand("remove NODE", "Remove a node from the cluster permanently",
			`Removes NODE from the cluster. It exits with 4 within seconds, and does not start again with its data. The
removal is refused if the remaining reachable voters would not be a quorum.

Durability all still requires as many zones as before. Add another node, or lower the number with
'tercet cluster zones'.`, `
			tercet cluster remove n2
			tercet cluster remove n2 --server http://127.0.0.1:7301
			tercet cluster remove n2 -o json`,
			false, (*api.Client).RemoveMember),
		a.clusterReplaceCommand(),
		a.clusterZonesCommand(),
		a.joinTokenCommand(),
		a.authorityCommand(),
		a.clusterTransferCommand(),
		a.clusterFinalizeCommand(),
		a.clusterResetDateCommand(),
		a.clusterScrubCommand(),
		a.clusterDeclareLostCommand(),
	)
	cmd.AddCommand(offline...)
	return cmd
}

func (a *app) clusterStatusCommand() *cobra.Command {
	return a.verb("status", "Show members, leader, and the zones that are in sync", `Shows the cluster as the responding node sees it. A member is unreachable when its port is closed or it has
been silent for 2 seconds. Only the leader knows the log index of the other nodes.

The exit code is 5 if none of the given nodes can reach a quorum. It is 0 during an election, while a zone is
missing and while a disk is full; scripts read "health" in the JSON output: ok, degraded, electing or no_quorum.`, `
			tercet cluster status
			tercet cluster status --server http://127.0.0.1:7302
			tercet cluster status -o json | jq -r .leader`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			s, err := cl.ClusterFromQuorum(ctx)
			if err != nil {
				return err
			}
			if err := a.printCluster(s); err != nil || s.Health != api.HealthNoQuorum {
				return err
			}
			return cli.WithExit(cli.ExitUnavailable, errors.New("the cluster has no quorum"))
		})
}

func (a *app) printCluster(s wire.Cluster) error {
	s.Hint = a.Targeted(s.Hint)
	return a.Print(s, func(w io.Writer) error {
		if _, err := fmt.Fprintf(w, "cluster %s, term %d, leader %s, durability %s, feature level %d, in sync: %s\n\n",
			s.ClusterID, s.Term, cmp.Or(s.Leader, "none"), s.Durability, s.Level, strings.Join(s.InSync, ", ")); err != nil {
			return err
		}
		rows := [][]string{{"NODE", "ZONE", "ROLE", "IN SYNC", "LOG INDEX", "HTTP", "PEER", "DISK FREE"}}
		for _, n := range s.Nodes {
			inSync := "no"
			if n.InSync {
				inSync = "yes"
			}
			role := n.Role
			if n.Unreachable {
				role = "unreachable"
			}
			free := cli.OrUnknown(n.DiskFree != 0 || n.DiskFull, cli.SizeText(n.DiskFree))
			if n.DiskFull {
				free += " (full)"
			}
			rows = append(rows, []string{
				n.ID, n.Zone, role, inSync, cli.OrUnknown(n.MatchIndex != 0, strconv.FormatUint(n.MatchIndex, 10)),
				orDash(n.HTTP), n.Peer, free,
			})
		}
		if err := cli.Table(w, rows); err != nil || s.Hint == "" {
			return err
		}
		_, err := fmt.Fprintf(w, "\n%s\n", s.Hint)
		return err
	})
}

// memberCommand is a command that changes the membership of one node and prints the cluster as it then is. joins says that
// the node is to become a member, which takes it a moment.
func (a *app) memberCommand(use, short, long, example string, joins bool, change func(*api.Client, context.Context, string) (wire.Cluster, error)) *cobra.Command {
	return a.verb(use, short, long, example, cobra.ExactArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			s, err := change(cl, ctx, args[0])
			if err != nil {
				return err
			}
			if member := func(n wire.ClusterNode) bool { return n.ID == args[0] }; joins && !slices.ContainsFunc(s.Nodes, member) {
				a.Note("%s can join now: start it with an empty data directory and --join, and, if the cluster issues node certificates, "+
					"a --peer-token from: %s", args[0], shell.Command("tercet cluster token create %s", args[0]))
				a.Note("if its host was set up from a bundle, get a new one instead: %s", shell.Command("tercet cluster replace %s --dir DIR", args[0]))
			}
			return a.printCluster(s)
		})
}

func (a *app) clusterReplaceCommand() *cobra.Command {
	var force bool
	replace := func(cl *api.Client, ctx context.Context, id string) (wire.Cluster, error) {
		if !force {
			if _, err := cli.AwaitDown(ctx, cl, id); errors.Is(err, cli.ErrRunning) {
				return wire.Cluster{}, fmt.Errorf("%w\nhint: stop it first; --force removes it although it may be healthy", err)
			} else if err != nil {
				return wire.Cluster{}, err
			}
		}
		return cl.ReplaceMember(ctx, id)
	}
	cmd := a.memberCommand("replace NODE", "Replace a node whose data is lost or damaged",
		`Removes NODE and lets a new node of the same name join. NODE must be down, unless you pass --force.

For a cluster from 'tercet cluster init', pass --dir. The command then revokes the token of the node's host, and
writes a bundle for 'tercet setup' on the new host.

Otherwise, start the new node with an empty data directory:

  tercet cluster token create NODE > NODE.token
  TERCET_PEER_TOKEN_FILE=NODE.token tercet server --node-id NODE … --join H:P[,H:P]

Leave the token out if the cluster does not issue node certificates. The other nodes keep serving and send
NODE a snapshot. Publishes with durability all are refused until it is in sync.`, `
			tercet cluster replace n2 --dir prod --host q4.example.com
			tercet cluster replace n2 --server http://127.0.0.1:7301
			tercet cluster replace n2 -o json`,
		true, replace)
	cmd.Flags().BoolVar(&force, "force", false, "replace the node although it is running")
	return cmd
}

func (a *app) clusterZonesCommand() *cobra.Command {
	return a.verb("zones COUNT", "Set how many zones durability all requires",
		`Sets the intended number of zones. A publish with durability all is refused unless that many zones are in
sync. The number rises by itself when nodes are added, and stays when they are removed, replaced or lost in a
recovery: this command is the only way to lower it. It cannot be less than the number of voters.`, `
			tercet cluster zones 1
			tercet cluster zones 3 --server http://127.0.0.1:7302
			tercet cluster zones 3 -o json | jq .intendedZones`, cobra.ExactArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			zones, err := strconv.Atoi(args[0])
			if err != nil {
				return cli.Usage(fmt.Errorf("%q is not a number of zones", args[0]))
			}
			s, err := cl.SetZones(ctx, zones)
			if err != nil {
				return err
			}
			a.Note("zones that durability all requires: %d", zones)
			return a.printCluster(s)
		})
}

func (a *app) clusterTransferCommand() *cobra.Command {
	return a.verb("transfer [NODE]", "Transfer leadership to another node", `Transfers leadership to NODE, or to the in-sync voter with the longest log.`, `
			tercet cluster transfer
			tercet cluster transfer n3
			tercet cluster transfer n3 -o json | jq -r .leader`, cobra.MaximumNArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			to := ""
			if len(args) > 0 {
				to = args[0]
			}
			s, err := cl.Transfer(ctx, to)
			if err != nil {
				return err
			}
			return a.printCluster(s)
		})
}
