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
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// authorityLook is how often a rotation is looked at.
const authorityLook = 200 * time.Millisecond

func (a *app) authorityCommand() *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "authority",
		Short: "Show or rotate the CA that signs node certificates",
		Example: cli.Examples(`
			tercet cluster authority show
			tercet cluster authority show -o json | jq -r .fingerprint
			tercet cluster authority rotate`),
	}
	cmd.AddCommand(
		a.verb("show", "Show the CA that signs node certificates", "", `
			tercet cluster authority show
			tercet cluster authority show --server http://127.0.0.1:7302
			tercet cluster authority show -o json | jq -r .fingerprint`, cobra.NoArgs, nil,
			func(ctx context.Context, cl *api.Client, _ []string) error {
				now, err := cl.NodeAuthority(ctx)
				if err != nil {
					return err
				}
				return a.printAuthority(now)
			}),
		a.verb("rotate", "Rotate the CA without downtime",
			`Rotates the CA in three steps: all nodes trust the new CA as well as the old one, switch to certificates from
the new one, and drop the old one. Each step waits for every member, so an unreachable member delays the
rotation, but not the cluster's work. If you interrupt the command, the rotation continues; run it again to wait.

Unused join tokens become invalid.`, `
			tercet cluster authority rotate
			tercet cluster authority rotate --wait 10m --server http://127.0.0.1:7301
			tercet cluster authority rotate --wait 0s -o json | jq -r '.waitingFor[]'`, cobra.NoArgs, func(f *pflag.FlagSet) {
				f.DurationVar(&wait, "wait", time.Minute, "how long to wait for the rotation to finish")
			},
			func(ctx context.Context, cl *api.Client, _ []string) error {
				now, err := cl.RotateNodeAuthority(ctx)
				for end := time.Now().Add(wait); err == nil && now.Rotating && time.Now().Before(end); {
					if !syncutil.Sleep(ctx, authorityLook) {
						return context.Cause(ctx)
					}
					now, err = cl.NodeAuthority(ctx)
				}
				if err != nil {
					return err
				}
				if err := a.printAuthority(now); err != nil || !now.Rotating {
					return err
				}
				return cli.WithExit(cli.ExitUnavailable, fmt.Errorf("the rotation is not finished; it is waiting for: %s", strings.Join(now.WaitingFor, ", ")))
			}),
	)
	return cmd
}

func (a *app) printAuthority(now wire.NodeAuthority) error {
	return a.Print(now, func(w io.Writer) error {
		rows := [][]string{{"fingerprint", now.Fingerprint}, {"expires", now.ExpiresAt.Format(time.RFC3339)}}
		if now.Rotating {
			rows = append(rows, []string{"rotating", "waiting for " + strings.Join(now.WaitingFor, ", ")})
		}
		return cli.Table(w, rows)
	})
}
