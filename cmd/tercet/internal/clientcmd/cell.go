package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// cellPollInterval is how often a command that waits for a cell asks again.
const cellPollInterval = 500 * time.Millisecond

func (a *app) cellCommand() *cobra.Command {
	cmd := a.noun("cell", "Scale beyond one cluster", `
			tercet cell add https://q4.example.com:7300
			tercet cell list
			tercet cell drain 2 --wait`,
		a.cellAddCommand(),
		a.verb("token", "Create a token with which a cluster becomes a cell", `Prints a token for 'tercet cell join'. It is valid for one hour and one cluster, which then receives
the installation's secrets. 'tercet cell add' does both steps, if one machine can reach both clusters.`, `
			tercet cell token > cell.token
			tercet cell token --server https://q1.example.com:7300
			tercet cell token -o json | jq -r .expiresAt`, cobra.NoArgs, nil,
			func(ctx context.Context, cl *api.Client, _ []string) error {
				t, err := cl.CreateCellToken(ctx)
				if err != nil {
					return err
				}
				a.Note("valid once, until %s; use it with: tercet cell join FILE --server NEW-CLUSTER", t.ExpiresAt)
				return a.Printf(t, "%s\n", t.Token)
			}),
		a.verb("join FILE", "Make the cluster at --server a cell, with a token", `FILE holds the output of 'tercet cell token'; - is stdin. --server names the cluster that is being added.`, `
			tercet cell join cell.token --server https://q4.example.com:7300
			tercet cell join cell.token --context new -o json
			tercet cell token | tercet cell join - --server http://127.0.0.1:7311`, cobra.ExactArgs(1), nil,
			func(ctx context.Context, cl *api.Client, args []string) error {
				token, err := a.readSecret(ctx, args[0])
				if err != nil {
					return cli.Usage(err)
				}
				return a.printCell(cl.JoinCell(ctx, token))
			}),
		a.verb("list", "List the cells and their load", `The load is that of each cell's busiest node. OPEN counts the moved or spread topics whose new messages
the cell takes, and DRAINING those of which it only holds older ones. All other topics are in the first
cell, number 0. Notes say why the balancer or a drain leaves a topic in place.`, `
			tercet cell list
			tercet cell list --server http://127.0.0.1:7311
			tercet cell list -o json | jq '.cells[] | select(.up | not) | .id'`, cobra.NoArgs, nil, a.showCells),
		a.cellDrainCommand(),
		a.verb("resume CELL", "End a drain, so that the cell is given topics again", "Topics that have been moved away stay where they are.", `
			tercet cell resume 2
			tercet cell resume 2 --server http://127.0.0.1:7301
			tercet cell resume 2 -o json`, cobra.ExactArgs(1), nil,
			withCell(func(ctx context.Context, cl *api.Client, id int) error { return a.printCell(cl.ResumeCell(ctx, id)) })),
		a.cellRemoveCommand(),
		a.cellBalancerCommand(),
	)
	cmd.GroupID = cli.GroupCluster
	cmd.Long = `A cell is an ordinary cluster. Several cells form one installation: any node serves any HTTP request, and
topics move or spread to the cells that have room. The original cluster is the first cell, number 0.`
	return cmd
}

func parseCell(text string) (int, error) {
	id, err := strconv.Atoi(text)
	if err != nil || id < 0 {
		return 0, cli.Usage(fmt.Errorf("%q is not the number of a cell; tercet cell list shows them", text))
	}
	return id, nil
}

// withCell wraps a command whose argument is the number of a cell.
func withCell(do func(context.Context, *api.Client, int) error) func(context.Context, *api.Client, []string) error {
	return func(ctx context.Context, cl *api.Client, args []string) error {
		id, err := parseCell(args[0])
		if err != nil {
			return err
		}
		return do(ctx, cl, id)
	}
}

func (a *app) printCell(c wire.Cell, err error) error {
	if err != nil {
		return err
	}
	if c.State == wire.CellJoining {
		a.Note("it serves no messages until the first cell reaches all others; tercet cell list shows which are down")
	}
	return a.Printf(c, "cell %d (cluster %s) is %s\n", c.ID, c.ClusterID, c.State)
}

func (a *app) cellAddCommand() *cobra.Command {
	var conn cli.Connection
	var own cli.Credentials
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "add URL[,URL...]",
		Short: "Add a running cluster as a cell",
		Long: `Creates a token at --server and presents it to the cluster whose nodes are at the URLs. That cluster must be
new, without topics or keys, and not below the other cells' feature level. Their nodes must reach each other's peer ports.

Repeating the command changes nothing. It also attaches a cell again after a restore or recovery; for the
first cell, --server and URL are both that cell.

The new cluster gets the same credentials as --server, except for those given with a --cell- flag.`,
		Example: cli.Examples(`
			tercet cell add http://127.0.0.1:7311
			tercet cell add https://q4.example.com:7300,https://q5.example.com:7300 --wait 5m
			tercet cell add https://q4.example.com:7300 --cell-token-file new.token --cell-ca new-ca.pem`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&conn, func(ctx context.Context, cl *api.Client, args []string) error {
			cluster, err := conn.OpenOther(a.App, strings.Split(args[0], ","), own)
			if err != nil {
				return err
			}
			defer cluster.Close()
			for deadline := time.Now().Add(wait); ; {
				cell, err := addCell(ctx, cl, cluster)
				if !temporary(err) || time.Now().After(deadline) || !syncutil.Sleep(ctx, cellPollInterval) {
					return a.printCell(cell, err)
				}
			}
		}),
	}
	conn.Register(cmd)
	f := cmd.Flags()
	f.DurationVar(&wait, "wait", 0, "how long to keep trying while either cluster is still starting")
	f.StringVar(&own.TokenFile, "cell-token-file", "", "`file` with an admin token of the new cluster")
	f.StringVar(&own.CA, "cell-ca", "", "PEM `file` with the CAs of the new cluster's https servers")
	f.StringVar(&own.Cert, "cell-cert", "", "PEM `file` with a client certificate for the new cluster")
	f.StringVar(&own.Key, "cell-key", "", "PEM `file` with its private key")
	return cmd
}

// addCell checks that the cluster accepts the credentials and has all its nodes, before it spends a token on it.
func addCell(ctx context.Context, installation, cluster *api.Client) (wire.Cell, error) {
	s, err := cluster.Cluster(ctx)
	if err == nil && (s.Leader == "" || slices.ContainsFunc(s.Nodes, func(n wire.ClusterNode) bool { return n.Unreachable })) {
		err = cli.WithExit(cli.ExitUnavailable, errors.New("it needs a leader and all its nodes; start them, or use --wait"))
	}
	if err != nil {
		return wire.Cell{}, fmt.Errorf("the cluster to add: %w", err)
	}
	return installation.AddCell(ctx, cluster)
}

// temporary reports whether an idempotent request is worth repeating.
func temporary(err error) bool {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Misconfigured() {
		return false
	}
	code := cli.ExitCode(err)
	return code == cli.ExitUnavailable || code == cli.ExitOutcomeUnknown
}

func (a *app) showCells(ctx context.Context, cl *api.Client, _ []string) error {
	all, err := cl.Cells(ctx)
	if err != nil {
		return err
	}
	if all.Detached {
		a.Note("cell %d, which responded, is detached and serves no messages; attach it with: %s", all.Self,
			shell.Command("tercet cell add %s --server FIRST-CELL", cl.Server()))
	}
	return a.Print(all, func(w io.Writer) error {
		if len(all.Cells) == 0 {
			a.Note("this is a single cluster; add another with: tercet cell add URL")
			return nil
		}
		rows := [][]string{{"CELL", "STATE", "UP", "CPU", "DISK", "LOG", "OPEN", "DRAINING", "LEVEL", "NODES"}}
		for _, c := range all.Cells {
			up := "no"
			if c.Up {
				up = "yes"
			}
			var nodes []string
			for _, n := range c.Nodes {
				nodes = append(nodes, n.ID+"="+api.NodeAddress(n))
			}
			rows = append(rows, []string{
				strconv.Itoa(c.ID), c.State, up, cli.OrUnknown(c.Up, percent(c.Load.CPU)), cli.OrUnknown(c.Up, percent(c.Load.Disk)),
				cli.OrUnknown(c.Up, cli.SizeText(int64(c.Load.LogBytesPerSecond))+"/s"), strconv.Itoa(c.OpenTopics), strconv.Itoa(c.DrainingTopics),
				cli.OrUnknown(c.Up, fmt.Sprint(c.Level)), strings.Join(nodes, ","),
			})
		}
		err := cli.Table(w, rows)
		for i, n := range all.Notes {
			if i == 0 {
				fmt.Fprintln(w)
			}
			fmt.Fprintln(w, noteText(n))
		}
		return err
	})
}

func percent(fraction float64) string { return fmt.Sprintf("%.0f%%", 100*fraction) }

func noteText(n wire.CellNote) string {
	if n.Topic == "" {
		return fmt.Sprintf("cell %d: %s", n.Cell, withoutControls(n.Reason))
	}
	return fmt.Sprintf("cell %d, topic %s: %s", n.Cell, printable(n.Topic), withoutControls(n.Reason))
}

func (a *app) cellDrainCommand() *cobra.Command {
	var wait bool
	return a.verb("drain CELL", "Move all topics out of a cell", `New messages go to other cells. Stored messages stay and are consumed where they are, so the cell is
empty only when they and their idempotency keys have expired: that takes the topics' retention.

Interrupting --wait does not end the drain; 'tercet cell resume' does.`, `
			tercet cell drain 2
			tercet cell drain 2 --wait
			tercet cell drain 2 -o json | jq .openTopics`, cobra.ExactArgs(1),
		func(f *pflag.FlagSet) { f.BoolVar(&wait, "wait", false, "return when the cell holds no topic") },
		withCell(func(ctx context.Context, cl *api.Client, id int) error {
			cell, err := cl.DrainCell(ctx, id)
			if err == nil && wait {
				if cell, err = a.awaitDrained(ctx, cl, id); err == nil {
					return a.Printf(cell, "cell %d is empty; remove it with: %s\n", id,
						a.Targeted(shell.Code("tercet cell remove %s", strconv.Itoa(id))))
				}
			}
			return a.printCell(cell, err)
		}))
}

// awaitDrained waits until a cell holds no topic, and reports each change and each obstacle once.
func (a *app) awaitDrained(ctx context.Context, cl *api.Client, id int) (wire.Cell, error) {
	var reported []string
	for seen := false; ; {
		all, err := cl.Cells(ctx)
		at := slices.IndexFunc(all.Cells, func(c wire.Cell) bool { return c.ID == id })
		var lines []string
		switch {
		case temporary(err):
			lines = []string{err.Error() + "; trying again"}
		case err != nil:
			return wire.Cell{}, err
		case at < 0:
			return wire.Cell{}, cli.WithExit(cli.ExitNotFound, fmt.Errorf("cell %d has been removed", id))
		case all.Cells[at].State != wire.CellDraining:
			if seen { // before that, this node's copy of the cell list may predate the drain
				return wire.Cell{}, cli.WithExit(cli.ExitPrecondition, fmt.Errorf("cell %d is %s again", id, all.Cells[at].State))
			}
		default:
			c := all.Cells[at]
			seen = true
			if c.OpenTopics+c.DrainingTopics == 0 {
				return c, nil
			}
			lines = []string{fmt.Sprintf("cell %d: topics to move: %d; topics with older messages or idempotency keys: %d", id, c.OpenTopics, c.DrainingTopics)}
			for _, n := range all.Notes {
				if n.Cell == id {
					lines = append(lines, noteText(n))
				}
			}
		}
		for _, line := range lines {
			if !slices.Contains(reported, line) {
				a.Note("%s", line)
			}
		}
		reported = lines
		if !syncutil.Sleep(ctx, cellPollInterval) {
			return wire.Cell{}, fmt.Errorf("%w; the drain continues", context.Cause(ctx))
		}
	}
}

func (a *app) cellRemoveCommand() *cobra.Command {
	var force bool
	return a.verb("remove CELL", "Remove a drained cell permanently", `It is refused while the cell holds messages or idempotency keys, and for the first cell. Take the cell's
nodes out of the load balancer before, and stop them afterwards. Its number is not used again.

--force is for a cell that is lost and has no backup. It is refused while the cell responds.`, `
			tercet cell remove 2
			tercet cell drain 2 --wait && tercet cell remove 2
			tercet cell remove 2 --force`, cobra.ExactArgs(1),
		func(f *pflag.FlagSet) {
			f.BoolVar(&force, "force", false, "remove a cell that is down, and give up its messages; this cannot be undone")
		},
		withCell(func(ctx context.Context, cl *api.Client, id int) error {
			remove := cl.RemoveCell
			if force {
				remove = cl.ForceRemoveCell
			}
			if err := remove(ctx, id); err != nil {
				return err
			}
			if force {
				a.Note("removed cell %d; keep its nodes stopped. If one still has its data, "+
					"tercet cluster recover --standalone gives access to its messages", id)
			} else {
				a.Note("removed cell %d; stop its nodes and delete their data", id)
			}
			return nil
		}))
}

func (a *app) cellBalancerCommand() *cobra.Command {
	var flags *pflag.FlagSet
	var b wire.Balancer
	var logRate cli.ByteSize
	var window time.Duration
	return a.verb("balancer", "Show or change when topics move by themselves", `A cell is busy when its load has stayed above one of the thresholds for the whole window. The balancer then
moves or spreads its busiest topic that is not pinned. Only the settings that you name change.`, `
			tercet cell balancer
			tercet cell balancer --cpu 0.6 --window 2m
			tercet cell balancer --enabled=false`, cobra.NoArgs,
		func(f *pflag.FlagSet) {
			flags = f
			f.BoolVar(&b.Enabled, "enabled", false, "move and spread topics automatically; --enabled=false turns it off")
			f.Float64Var(&b.CPU, "cpu", 0, "threshold for the used `fraction` of a node's processor time, such as 0.7")
			f.Float64Var(&b.Disk, "disk", 0, "threshold for the used `fraction` of a node's disk")
			f.Var(&logRate, "log-rate", "threshold for the bytes per second that a node writes to its log")
			f.DurationVar(&window, "window", 0, "how long a threshold must be exceeded")
		},
		func(ctx context.Context, cl *api.Client, _ []string) error {
			for flag, fraction := range map[string]float64{"--cpu": b.CPU, "--disk": b.Disk} {
				if !(fraction >= 0 && fraction <= 1) { // also NaN
					return cli.Usage(fmt.Errorf("%s %v: want a fraction from 0 to 1", flag, fraction))
				}
			}
			if err := cli.WholeSeconds("--window", window); err != nil {
				return err
			}
			given := api.Settings{}
			for _, s := range []struct {
				flag, field string
				value       any
			}{
				{"enabled", "enabled", b.Enabled}, {"cpu", "cpu", b.CPU}, {"disk", "disk", b.Disk},
				{"log-rate", "logBytesPerSecond", int64(logRate)}, {"window", "windowSeconds", int64(window / time.Second)},
			} {
				if flags.Changed(s.flag) {
					given[s.field] = s.value
				}
			}
			if len(given) > 0 {
				all, err := cl.SetBalancer(ctx, given)
				return a.printDocument(all.Balancer, err)
			}
			all, err := cl.Cells(ctx)
			if err == nil && len(all.Cells) == 0 {
				a.Note("this is a single cluster, so the balancer has nothing to do")
			}
			return a.printDocument(all.Balancer, err)
		})
}
