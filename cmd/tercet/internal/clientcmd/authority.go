package clientcmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/client"
	"tercet.dev/tercet/server/wire"
)

// authorityLook is how often a rotation is looked at.
const authorityLook = 200 * time.Millisecond

func (a *app) authorityCommand() *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "authority",
		Short: "Look at what signs the nodes' certificates, and replace it",
		Example: cli.Examples(`
			tercet cluster authority show
			tercet cluster authority show -o json | jq -r .fingerprint
			tercet cluster authority rotate`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		a.verb("show", "Show the authority that signs the certificates of the nodes", "", `
			tercet cluster authority show
			tercet cluster authority show --server http://127.0.0.1:7302
			tercet cluster authority show -o json | jq -r .fingerprint`, cobra.NoArgs, nil,
			func(ctx context.Context, cl *client.Client, _ []string) error {
				now, err := cl.NodeAuthority(ctx)
				if err != nil {
					return err
				}
				return a.printAuthority(now)
			}),
		a.verb("rotate", "Replace the authority by a new one, while the cluster works",
			`The nodes first trust a new authority beside the old one, then show certificates of the new one, then forget
the old one. Each step waits for every member; one that is away holds it up, and nothing else. The command
waits for the end; should it be broken off, the rotation goes on, and the same command waits for it again.

Join tokens that were not used by then are of no use afterwards.`, `
			tercet cluster authority rotate
			tercet cluster authority rotate --wait 10m --server http://127.0.0.1:7301
			tercet cluster authority rotate --wait 0s -o json | jq -r '.waitingFor[]'`, cobra.NoArgs, func(f *pflag.FlagSet) {
				f.DurationVar(&wait, "wait", time.Minute, "how long to wait for the end")
			},
			func(ctx context.Context, cl *client.Client, _ []string) error {
				now, err := cl.RotateNodeAuthority(ctx)
				tick := time.NewTicker(authorityLook)
				defer tick.Stop()
				for end := time.Now().Add(wait); err == nil && now.Rotating && time.Now().Before(end); {
					select {
					case <-tick.C:
						now, err = cl.NodeAuthority(ctx)
					case <-ctx.Done():
						return context.Cause(ctx)
					}
				}
				if err != nil {
					return err
				}
				if err := a.printAuthority(now); err != nil || !now.Rotating {
					return err
				}
				return cli.WithExit(cli.ExitUnavailable, fmt.Errorf("not finished yet: it goes on when these members are ready: %s", strings.Join(now.WaitingFor, ", ")))
			}),
	)
	return cmd
}

func (a *app) printAuthority(now wire.NodeAuthority) error {
	return a.Print(now, func(w io.Writer) error {
		rows := [][]string{{"fingerprint", now.Fingerprint}, {"expires", now.ExpiresAt.Format(time.RFC3339)}}
		if now.Rotating {
			rows = append(rows, []string{"being replaced", "waits for " + strings.Join(now.WaitingFor, ", ")})
		}
		return cli.Table(w, rows)
	})
}
