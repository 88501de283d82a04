package main

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/raft"
)

// recovery is what `tercet cluster recover -o json` prints.
type recovery struct {
	Node      string `json:"node"`
	ClusterID string `json:"clusterId"`
	// Committed is the last log entry known to have been committed, Last the last one there is; what lies between
	// was kept though its publishers may never have been told so.
	Committed uint64   `json:"committedIndex"`
	Last      uint64   `json:"lastIndex"`
	LastAt    string   `json:"lastAt,omitempty"`
	Lost      []string `json:"lostMembers"`
	Done      bool     `json:"done"`
}

func (a *app) clusterRecoverCommand() *cobra.Command {
	var data string
	var force bool
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Make the last surviving node a cluster of its own",
		Long: `For the case that two of three zones are gone for good. Works on the data directory of the stopped
survivor: makes it a cluster of one, with everything that it holds, under a new cluster id. Every message that was
acknowledged while this node's zone was in sync is there. The nodes of the old cluster cannot rejoin; start new
ones with --join and admit them with 'tercet cluster add'.

Without --force it only says what would happen.`,
		Example: cli.Examples(`
			tercet cluster recover --data /var/lib/tercet
			tercet cluster recover --data /var/lib/tercet --force
			tercet cluster recover --data /var/lib/tercet --force -o json`),
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if data == "" {
				return cli.Usage(errors.New("--data is required"))
			}
			report, err := raft.Recover(data, force)
			if err != nil {
				var refusal *raft.StartError
				if errors.As(err, &refusal) {
					return cli.WithExit(cli.ExitPrecondition, err)
				}
				return err
			}
			return a.printRecovery(report, force)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data `directory` of the stopped survivor (required)")
	cmd.Flags().BoolVar(&force, "force", false, "do it")
	return cmd
}

func (a *app) printRecovery(r raft.RecoverReport, done bool) error {
	doc := recovery{
		Node: r.Node, ClusterID: r.ClusterID, Committed: r.Applied, Last: r.Last, Lost: r.Lost, Done: done,
	}
	if doc.Lost == nil {
		doc.Lost = []string{}
	}
	if !r.At.IsZero() {
		doc.LastAt = r.At.UTC().Format(time.RFC3339Nano)
	}
	if err := a.Print(doc, func(w io.Writer) error {
		fmt.Fprintf(w, "node       %s\n", doc.Node)
		fmt.Fprintf(w, "committed  up to log entry %d for certain\n", doc.Committed)
		fmt.Fprintf(w, "kept       up to log entry %d, appended %s\n", doc.Last, cli.OrUnknown(doc.LastAt != "", doc.LastAt))
		fmt.Fprintf(w, "members    that are no longer part of the cluster: %s\n", cli.OrUnknown(len(doc.Lost) > 0, strings.Join(doc.Lost, ", ")))
		fmt.Fprintf(w, "may be lost: publishes that were acknowledged with fewer zones after this node had left the in-sync set\n")
		_, err := fmt.Fprintf(w, "may come again: messages that consumers acknowledged shortly before the other zones were lost\n")
		return err
	}); err != nil {
		return err
	}
	if !done {
		return cli.WithExit(cli.ExitPrecondition, errors.New("nothing was changed; add --force to do it"))
	}
	a.Note("the node is a cluster of its own now, %s; start it as before, without --peers or --join", doc.ClusterID)
	return nil
}
