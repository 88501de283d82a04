package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/debug"
)

func (a *app) debugCommand() *cobra.Command {
	var conn cli.Connection
	var seconds int
	cmd := &cobra.Command{
		Use:     "debug [FILE]",
		Short:   "Save status, metrics and profiles of every node for a bug report",
		GroupID: cli.GroupDiagnose,
		Long: `Saves a zip archive with doctor's findings and, for every node, its status, settings, metrics, and goroutine,
heap and CPU profiles. It has no payloads and no secrets, but names addresses, topics and groups.
FILE must not exist; the default is tercet-debug-TIME.zip.

It needs the admin scope, and no quorum. What a node does not return is listed on stderr and in the archive.`,
		Example: cli.Examples(`
			tercet debug
			tercet debug --server https://n1.example.com:7300 --token-file admin.token
			tercet debug slow-publishes.zip --cpu-seconds 30`),
		Args: cobra.MaximumNArgs(1),
		RunE: a.WithClient(&conn, func(ctx context.Context, cl *api.Client, args []string) error {
			if seconds < 1 || seconds > debug.SecondsMax {
				return cli.Usage(fmt.Errorf("--cpu-seconds %d: want 1 to %d", seconds, debug.SecondsMax))
			}
			name := "tercet-debug-" + time.Now().UTC().Format("20060102-150405") + ".zip"
			if len(args) > 0 {
				name = args[0]
			}
			file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
			if err != nil {
				return err
			}
			a.Note("profiling every node for %d s", seconds)
			report, err := debug.Collect(ctx, cl, seconds)
			if err == nil {
				err = report.WriteZip(file)
			}
			if err := errors.Join(err, file.Close()); err != nil {
				return errors.Join(err, os.Remove(name))
			}
			for _, line := range report.Missing {
				a.Note("missing %s", withoutControls(line))
			}
			return a.Printf(struct {
				File    string   `json:"file"`
				Missing []string `json:"missing,omitempty"`
			}{name, report.Missing}, "saved %s\n", name)
		}),
	}
	conn.Register(cmd)
	cmd.Flags().IntVar(&seconds, "cpu-seconds", debug.SecondsDefault, "length of the CPU profiles, up to 300")
	return cmd
}
