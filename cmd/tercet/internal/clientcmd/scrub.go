package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	scrubPoll     = 200 * time.Millisecond
	scrubProgress = 2 * time.Second
	// scrubPatience is how long a node may be away during its pass, for example to restart or to rebuild its store.
	scrubPatience = 5 * time.Minute
)

func (a *app) clusterScrubCommand() *cobra.Command {
	var (
		c      cli.Connection
		status bool
	)
	cmd := &cobra.Command{
		Use:   "scrub",
		Short: "Check all stored data on every node, and repair damage",
		Long: `Starts a pass on every node, shows its progress, and waits until all have finished. A node reads its data at
16 MiB/s while it keeps serving, and repairs damage from the other nodes. Each node also does this by itself
once a day. Interrupting the command does not stop the passes.

The exit code is 0 if everything is sound or repaired, 4 if damage remains or messages were lost, and 5 if
a node could not be checked.`,
		Example: cli.Examples(`
			tercet cluster scrub
			tercet cluster scrub --status
			tercet cluster scrub -o json | jq '.nodes[].repairs'`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, _ []string) error {
			get := cl.Scrubs
			if !status {
				get = func(ctx context.Context) (wire.Scrubs, error) { return a.runScrubs(ctx, cl) }
			}
			s, err := get(ctx)
			if err != nil {
				return err
			}
			if err := a.Print(s, func(w io.Writer) error { return printScrubs(w, s) }); err != nil {
				return err
			}
			return scrubVerdict(s, !status)
		}),
	}
	cmd.Flags().BoolVar(&status, "status", false, "show the last passes and recorded repairs, without starting a pass")
	c.Register(cmd)
	return cmd
}

// notBefore compares two RFC 3339 times of one node.
func notBefore(a, b string) bool {
	x, errA := time.Parse(time.RFC3339, a)
	y, errB := time.Parse(time.RFC3339, b)
	return errA == nil && errB == nil && !x.Before(y)
}

// runScrubs starts a pass on every node and waits for them. The result lists only the repairs made since.
func (a *app) runScrubs(ctx context.Context, cl *api.Client) (wire.Scrubs, error) {
	started, err := cl.StartScrubs(ctx)
	if err != nil {
		return started, err
	}
	result := wire.Scrubs{Nodes: slices.Clone(started.Nodes)}
	seen := slices.Repeat([]time.Time{time.Now()}, len(started.Nodes))
	for shown := time.Now(); ; {
		if !syncutil.Sleep(ctx, scrubPoll) {
			return result, context.Cause(ctx)
		}
		now, pollErr := cl.Scrubs(ctx)
		var progress []string
		for i, asked := range started.Nodes {
			if result.Nodes[i].Error != "" {
				continue
			}
			n := wire.NodeScrub{ID: asked.ID, Error: "the node is no longer a member"}
			if k := slices.IndexFunc(now.Nodes, func(n wire.NodeScrub) bool { return n.ID == asked.ID }); k >= 0 {
				n = now.Nodes[k]
			} else if pollErr != nil {
				n.Error = pollErr.Error()
			}
			if n.Error == "" {
				n.Repairs = slices.DeleteFunc(n.Repairs, func(r wire.Repair) bool { return !notBefore(r.At, asked.Now) })
				result.Nodes[i] = n
			}
			switch last := result.Nodes[i].Last; {
			case last != nil && notBefore(last.StartedAt, asked.Now):
			case n.Current != nil:
				seen[i] = time.Now()
				progress = append(progress, fmt.Sprintf("%s %s of at most %s", n.ID, cli.SizeText(n.Current.Bytes), cli.SizeText(max(n.StoredBytes, n.Current.Bytes))))
			case n.Error != "" && diverged(ctx, cl, n.ID), time.Since(seen[i]) > scrubPatience:
				result.Nodes[i] = wire.NodeScrub{ID: asked.ID, Error: cmp.Or(n.Error, "the node restarted before its pass began")}
			default:
				progress = append(progress, n.ID+" waiting")
			}
		}
		if len(progress) == 0 {
			return result, nil
		}
		if time.Since(shown) >= scrubProgress {
			shown = time.Now()
			a.Note("scrubbing: %s", strings.Join(progress, ", "))
		}
	}
}

// diverged reports whether a member has diverged, and so will not return by itself once it has stopped.
func diverged(ctx context.Context, cl *api.Client, id string) bool {
	c, _ := cl.Cluster(ctx)
	return slices.ContainsFunc(c.Nodes, func(n wire.ClusterNode) bool { return n.ID == id && n.Divergence != "" })
}

// scrubDamage returns a description of a node's unrepaired damage, or "".
func scrubDamage(n wire.NodeScrub) string {
	if n.Last != nil && n.Last.Damaged > 0 {
		return n.Last.Problem
	}
	return strings.Join(n.DamagedPacks, "; ")
}

func printScrubs(w io.Writer, s wire.Scrubs) error {
	var b strings.Builder
	for _, n := range s.Nodes {
		switch {
		case n.Error != "":
			fmt.Fprintf(&b, "%s: not checked: %s\n", n.ID, n.Error)
		case n.Last == nil:
			fmt.Fprintf(&b, "%s: no complete pass yet\n", n.ID)
		default:
			finished, _ := time.Parse(time.RFC3339, n.Last.FinishedAt)
			fmt.Fprintf(&b, "%s: checked %s, finished %s\n", n.ID, cli.SizeText(n.Last.Bytes), finished.Format(time.RFC3339))
		}
		if n.Current != nil {
			fmt.Fprintf(&b, "  a pass is running and has checked %s\n", cli.SizeText(n.Current.Bytes))
		}
		for _, r := range n.Repairs {
			at, _ := time.Parse(time.RFC3339, r.At)
			what := "repaired " + r.Kind
			if r.Kind == string(repairlog.Lost) {
				what = "LOST"
			}
			fmt.Fprintf(&b, "  %s %s: %s", at.Format(time.RFC3339), what, r.File)
			if r.Source != "" {
				fmt.Fprintf(&b, " from %s", r.Source)
			}
			if r.Detail != "" {
				fmt.Fprintf(&b, " (%s)", r.Detail)
			}
			b.WriteByte('\n')
		}
		if damage := scrubDamage(n); damage != "" {
			fmt.Fprintf(&b, "  DAMAGED: %s\n", damage)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// scrubVerdict returns the command's error. Recorded losses count only if the repairs are those of a pass that the command ran.
func scrubVerdict(s wire.Scrubs, ran bool) error {
	var unchecked error
	for _, n := range s.Nodes {
		switch {
		case scrubDamage(n) != "":
			return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("node %s reports damage that is not repaired", n.ID))
		case ran && slices.ContainsFunc(n.Repairs, func(r wire.Repair) bool { return r.Kind == string(repairlog.Lost) }):
			return cli.WithExit(cli.ExitPrecondition, errors.New("messages were damaged on every node and are lost"))
		case n.Error != "":
			unchecked = cli.WithExit(cli.ExitUnavailable, fmt.Errorf("node %s could not be checked", n.ID))
		}
	}
	return unchecked
}
