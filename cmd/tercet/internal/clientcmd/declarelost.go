package clientcmd

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) clusterDeclareLostCommand() *cobra.Command {
	var (
		c     cli.Connection
		force bool
	)
	cmd := &cobra.Command{
		Use:   "declare-lost NODE FILE",
		Short: "Give up the messages of a payload file that no node can read",
		Long: `Messages in a missing or unreadable payload file wait until it is back. Use this command if it is gone for
good; tercet doctor names the node and the file. Without --force, it only counts the messages.

Every member must respond, and a message that any of them can read is kept. The others are removed and
counted as lost. What remains of the files stays in engine/lost/ of each data directory.`,
		Example: cli.Examples(`
			tercet cluster declare-lost n1 pack-000007
			tercet cluster declare-lost n1 pack-000007 --force
			tercet cluster declare-lost n2 pack-000012 --force --server http://10.0.0.2:7300`),
		Args: cobra.ExactArgs(2),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			lost, err := cl.DeclareLost(ctx, wire.DeclareLost{Node: args[0], File: args[1], Force: force})
			if err != nil {
				return err
			}
			return a.Print(lost, func(w io.Writer) error { return printLost(w, lost) })
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the messages; this cannot be undone")
	c.Register(cmd)
	return cmd
}

func printLost(w io.Writer, lost wire.DeclaredLost) error {
	var b strings.Builder
	switch {
	case len(lost.Messages) == 0:
		b.WriteString("no messages to remove\n")
	case lost.Removed:
		b.WriteString("removed messages, by topic:\n")
	default:
		b.WriteString("messages that --force would remove, by topic:\n")
	}
	for _, topic := range slices.Sorted(maps.Keys(lost.Messages)) {
		fmt.Fprintf(&b, "  %q: %d\n", topic, lost.Messages[topic])
	}
	_, err := io.WriteString(w, b.String())
	return err
}
