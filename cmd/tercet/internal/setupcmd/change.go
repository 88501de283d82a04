package setupcmd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
)

func (a *app) changeCommand() *cobra.Command {
	var c clusterdir.Change
	var own ownCertificates
	cmd := &cobra.Command{
		Use:   "change DIR",
		Short: "Write bundles that change the certificates' names or the backup settings",
		Long: `Stores the settings in DIR, so that later replacements and restores get them too, and writes a bundle for each node.
It contacts no host.

Pass each bundle to 'tercet setup' on its host. No node restarts. In a file that you have edited, 'setup' changes only
the settings that you name here. The bundles also renew the certificates.`,
		Example: cli.Examples(`
			tercet cluster change prod --tls-name queue.example.com
			tercet cluster change prod --backup-credentials hosts.key --backup-keep 30
			tercet cluster change prod --new-backup-key`),
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			if given("tls-name") && c.Names == nil {
				c.Names = []string{}
			}
			switch {
			case given("backup-keep") && c.Keep == 0:
				return cli.Usage(errors.New("--backup-keep must be at least 1"))
			case given("backup-credentials") && c.CredentialsFile == "":
				return cli.Usage(errors.New("--backup-credentials needs a file"))
			case !c.NewKey && !slices.ContainsFunc([]string{"tls-name", "tls-cert", "backup-keep", "backup-credentials"}, given):
				return cli.Usage(errors.New("name a setting: --tls-name, --backup-credentials, --backup-keep or --new-backup-key"))
			}
			d, err := own.open(args[0])
			if err != nil {
				return err
			}
			return a.change(d, c)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&c.Names, "tls-name", nil, "all further `names` for every certificate, in place of the earlier ones; '' for none")
	f.StringVar(&c.CredentialsFile, "backup-credentials", "", "`file` with the AWS access key that the hosts get")
	f.UintVar(&c.Keep, "backup-keep", 0, "`number` of daily backups to keep; the next run of a timer deletes the others")
	f.BoolVar(&c.NewKey, "new-backup-key", false, "encrypt later backups to a new key, which is added to DIR/backup.key")
	own.register(f)
	cli.HandlesEmpty(f, "tls-name", "backup-credentials")
	return cmd
}

func (a *app) change(d *clusterdir.Dir, c clusterdir.Change) error {
	if d.State() == clusterdir.Founding {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the set-up is not complete: correct an option by repeating "+
			"`tercet cluster init`, or first run: %s", finishLine(d)))
	}
	key, hadKey := d.Path(clusterdir.BackupKey), d.Has(clusterdir.BackupKey)
	if err := d.Change(c); err != nil {
		return err
	}
	if c.NewKey && hadKey {
		a.Note("%s now has the new key and the earlier ones; update its safe copy before you go on", key)
	} else if c.NewKey {
		a.Note("WARNING: %s has only the new key; store it beside the earlier key, which the existing backups still need", key)
	}
	a.noteChanges(d)
	if d.State() != clusterdir.Running {
		return a.printBundles(d, d.Nodes, "  "+finishLine(d))
	}
	return a.printBundles(d, d.Nodes, "")
}

// noteChanges names what the bundles for existing nodes carry besides a certificate.
func (a *app) noteChanges(d *clusterdir.Dir) {
	if all := d.ChangedSettings(); all != nil {
		a.Note("the bundles carry these settings from `tercet cluster change`, and a host that lacks one applies it now:\n  %s\n"+
			"to undo one, change it again before you install them", strings.Join(all, "\n  "))
	}
}
