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
	var force, standalone bool
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Recover a cluster from its last surviving node",
		Long: `Use this when a majority of the nodes is lost for good. It turns the data directory of the stopped survivor
into a one-node cluster with a new cluster ID. Every publish that was acknowledged while the survivor was in
sync is kept.

Keep the lost nodes down until their data directories are emptied: two of them would run the old cluster
beside the new one. Add nodes with 'tercet cluster add NODE --server URL'. Durability all is refused
until the cluster has as many zones as before, or 'tercet cluster zones' lowers the number.

Without --force it only reports what it would do.`,
		Example: cli.Examples(`
			tercet cluster recover --data /var/lib/tercet
			tercet cluster recover --data /var/lib/tercet --force
			tercet cluster recover --data /var/lib/tercet --force -o json`),
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if data == "" {
				return cli.Usage(errors.New("--data is required"))
			}
			recoverDir := raft.Recover
			if standalone {
				recoverDir = raft.RecoverStandalone
			}
			report, err := recoverDir(data, force)
			if errors.As(err, new(*raft.StartError)) {
				return cli.WithExit(cli.ExitPrecondition, err)
			} else if err != nil {
				return err
			}
			return a.printRecovery(report, force)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data `directory` of the stopped survivor (required)")
	cmd.Flags().BoolVar(&force, "force", false, "change the data directory instead of only reporting")
	cmd.Flags().BoolVar(&standalone, "standalone", false, "also leave the installation of cells for good, to drain a diverged node")
	return cmd
}

func (a *app) printRecovery(r raft.RecoverReport, done bool) error {
	doc := recovery{
		Node: r.Node, ClusterID: r.ClusterID, Committed: r.Applied, Last: r.Last, Lost: append([]string{}, r.Lost...), Done: done,
	}
	if !r.At.IsZero() {
		doc.LastAt = r.At.UTC().Format(time.RFC3339Nano)
	}
	if err := a.Print(doc, func(w io.Writer) error {
		fmt.Fprintf(w, "node       %s\n", doc.Node)
		fmt.Fprintf(w, "committed  at least up to log entry %d\n", doc.Committed)
		fmt.Fprintf(w, "kept       up to log entry %d, appended %s\n", doc.Last, cli.OrUnknown(doc.LastAt != "", doc.LastAt))
		fmt.Fprintf(w, "removed    %s\n", cli.OrUnknown(len(doc.Lost) > 0, strings.Join(doc.Lost, ", ")))
		fmt.Fprintf(w, "may be lost: publishes that were acknowledged with fewer zones after this node had left the in-sync set\n")
		_, err := fmt.Fprintf(w, "may be redelivered: messages that consumers acknowledged shortly before the other zones were lost\n")
		return err
	}); err != nil {
		return err
	}
	if !done {
		return cli.WithExit(cli.ExitPrecondition, errors.New("nothing was changed; add --force to recover"))
	}
	a.Note("the node is now the only member of cluster %s; start it as before, then add nodes with 'tercet cluster add'", doc.ClusterID)
	if len(doc.Lost) > 0 {
		a.Note("keep %s down until their data directories are emptied, or the old cluster may accept publishes too", strings.Join(doc.Lost, ", "))
		a.Note("durability all is refused until the lost zones are replaced; to stay with one zone, run: tercet cluster zones 1 --server URL")
	}
	return nil
}
