package setupcmd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/hostsetup"
	"tercet.dev/tercet/cmd/tercet/internal/host/restart"
	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/internal/input/userfile"
)

func (a *app) restartCommand() *cobra.Command {
	var o restart.Options
	var cert, key string
	cmd := &cobra.Command{
		Use:     "restart",
		Short:   "Restart this host's node while the others are in sync, and wait for it",
		GroupID: cli.GroupRun,
		Long: `Restarts the systemd service after an upgrade or a change to the settings. It first checks the settings with the
installed program. Unless this node is down, it also refuses if another node is not in sync, or if the cluster's
feature level is too low for an upgrade of one node at a time.
It then waits until the node is in sync, and shows the node's log if that exits or makes no progress.

It needs root, and no token. It takes no lock, so run it on one host at a time, in any order.`,
		Example: cli.Examples(`
			sudo tercet restart
			ssh q1.example.com 'sudo apt install -y ./tercet.deb && sudo tercet restart'
			sudo tercet restart --force`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			certificates, err := clientCertificates(cert, key)
			if err != nil {
				return cli.Usage(err)
			}
			ctx, cancel := a.Interruptible(cmd.Context())
			defer cancel()
			return a.restart(ctx, o, certificates)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.Force, "force", false, "restart without checking the other nodes and the feature level")
	f.DurationVar(&o.Wait, "wait", 5*time.Minute, "how long to wait for a node that makes no progress")
	f.StringVar(&cert, "cert", "", "PEM `file` with a client certificate, if the nodes require one")
	f.StringVar(&key, "key", "", "PEM `file` with that certificate's private key")
	return cmd
}

func clientCertificates(cert, key string) ([]tls.Certificate, error) {
	switch {
	case cert == "" && key == "":
		return nil, nil
	case cert == "" || key == "":
		return nil, errors.New("--cert and --key need each other")
	}
	pair, err := userfile.KeyPair(cert, key)
	return []tls.Certificate{pair}, err
}

func (a *app) restart(ctx context.Context, o restart.Options, certificates []tls.Certificate) error {
	if !hostsetup.CanUseSystemd() {
		return cli.WithExit(cli.ExitPrecondition, errors.New("this command needs root and systemd\nhint: use sudo; with another "+
			"supervisor, restart a node while the others pass /readyz?insync, and wait until it does too"))
	}
	host, err := hostsetup.Packaged(a.Note)
	if err != nil {
		return err
	}
	data, err := host.CheckService(ctx)
	if err != nil {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was restarted: %w", err))
	}
	node := restart.Node{Service: hostsetup.NodeService, Data: data, Client: readiness.NewClient(certificates), Note: a.Note}
	name, err := node.Restart(ctx, o)
	if err != nil {
		return err
	}
	return a.Printf(map[string]string{"node": name}, "%s has restarted, and is in sync.\n", name)
}
