package backupcmd

import (
	"errors"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/hostsetup"
)

func (a *app) now() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "now",
		Short: "Take a backup with the settings of this host's timer, even if a recent one exists",
		Long: `Runs 'tercet backup create' as the user tercet, with the destination, key and token in /etc/tercet/backup.env, and
prints the backup's ID. 'tercet cluster restore' therefore finds and decrypts this backup. It waits for a backup that
is in progress, and deletes none. The timers count it among those that they keep.`,
		Example: cli.Examples(`
			ssh q1.example.com sudo tercet backup now
			sudo tercet backup now -o json | jq -r .id
			tercet backup now --dir /srv/tercet`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cli.OnCommandLine(cmd.Flags(), "s3-endpoint") || cli.OnCommandLine(cmd.Flags(), "s3-virtual-hosted") {
				return cli.Usage(errors.New("this command takes its S3 settings from backup.env"))
			}
			host, err := a.host(dir)
			if err != nil {
				return err
			}
			ctx, cancel := a.Interruptible(cmd.Context())
			defer cancel()
			return host.BackUp(ctx, a.Out, string(a.Output))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "`directory` of 'tercet setup --dir', instead of the package's paths and user")
	return cmd
}

func (a *app) host(dir string) (*hostsetup.Host, error) {
	switch {
	case dir != "":
		return hostsetup.InDirectory(dir, a.Note)
	case !hostsetup.CanUseSystemd():
		return nil, cli.WithExit(cli.ExitPrecondition, errors.New("this command needs root on a node's host, or --dir\n"+
			"hint: from another machine, use `tercet backup create`"))
	}
	return hostsetup.Packaged(a.Note)
}
