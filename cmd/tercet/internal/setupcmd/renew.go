package setupcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
)

func (a *app) renewCommand() *cobra.Command {
	var own ownCertificates
	cmd := &cobra.Command{
		Use:   "renew DIR",
		Short: "Write bundles with new certificates for the HTTP and Valkey ports",
		Long: `Issues each node a certificate for two years, from the CA that 'tercet cluster init' created in DIR. With your own
certificates it reads their files again, or those that you name. It contacts no host, so it also works after they expired.

Pass each bundle to 'tercet setup' on its host. No node restarts, and clients need no change. The certificates
between nodes renew themselves.`,
		Example: cli.Examples(`
			tercet cluster renew prod
			tercet cluster renew prod --tls-cert wildcard.crt --tls-key wildcard.key
			tercet cluster renew prod -o json | jq -r '.bundles[].file'`),
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			d, err := own.open(args[0])
			if err != nil {
				return err
			}
			if d.State() == clusterdir.Founding {
				return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the founding bundles may still be needed; first run: %s", finishLine(d)))
			}
			for _, n := range d.Nodes {
				if d.Pending(n) {
					a.Note("%s is still to be set up, and keeps its bundle", n.ID)
				} else if err := d.WriteBundle(n, ""); err != nil {
					return err
				}
			}
			if err := d.Save(); err != nil {
				return err
			}
			a.noteChanges(d)
			return a.printBundles(d, d.Nodes, "")
		},
	}
	own.register(cmd.Flags())
	return cmd
}
