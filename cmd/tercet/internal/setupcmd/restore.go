package setupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/server/backup"
)

type restoreOptions struct {
	hosts, identityFiles []string
	id                   string
	oldHostsGone         bool
	// cancel and newHostsGone take a restore back.
	cancel, newHostsGone bool
}

func (a *app) restoreCommand() *cobra.Command {
	var o restoreOptions
	var own ownCertificates
	cmd := &cobra.Command{
		Use:   "restore DIR HOST HOST HOST",
		Short: "Write the bundles that restore a lost cluster from its backup",
		Long: `Writes a bundle for each of three hosts, which may be new ones or the old ones without their data. The first host
restores the newest backup. Applications keep their CA, tokens and password.

Pass each bundle to 'tercet setup' on its host, then run 'tercet cluster finish DIR'. Until then you can repeat this
command. The first host's bundle holds the backups' key, and 'finish' deletes it.

Until then, 'tercet cluster restore DIR --cancel' also takes the restore back: DIR gets its old hosts again, and the
bundles are deleted. It refuses while a node of the restore runs.

The new cluster pushes messages and runs schedules at once. For a drill, use 'tercet backup restore --rehearsal'.`,
		Example: cli.Examples(`
			tercet cluster restore prod q4.example.com q5.example.com q6.example.com --old-hosts-gone
			tercet cluster restore prod 10.0.0.1 10.0.0.2 10.0.0.3 --old-hosts-gone --id 20270114T020000.000Z
			tercet cluster restore prod 10.0.0.1 10.0.0.2 10.0.0.3 --old-hosts-gone --identity /media/safe/backup.key
			tercet cluster restore prod --cancel --new-hosts-gone`),
		Args: func(cmd *cobra.Command, args []string) error {
			switch given := cmd.Flags().Changed; {
			case !o.cancel && o.newHostsGone:
				return errors.New("--new-hosts-gone needs --cancel")
			case !o.cancel:
				return cobra.ExactArgs(4)(cmd, args)
			case len(args) != 1, slices.ContainsFunc([]string{"old-hosts-gone", "id", "identity", "tls-cert", "tls-key"}, given):
				return errors.New("--cancel takes only DIR and --new-hosts-gone")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := own.open(args[0])
			if err != nil {
				return err
			}
			ctx, cancel := a.Interruptible(cmd.Context())
			defer cancel()
			if o.cancel {
				return a.cancelRestore(ctx, d, o.newHostsGone)
			}
			o.hosts = args[1:]
			return a.restore(ctx, d, o)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.oldHostsGone, "old-hosts-gone", false, "confirm that no node of the old cluster runs, or will start again")
	f.StringVar(&o.id, "id", "", "`ID` of the backup (default: the newest, if all are of one cluster)")
	f.StringArrayVar(&o.identityFiles, "identity", nil, "further `file` with private keys of the backups, besides DIR/backup.key")
	f.BoolVar(&o.cancel, "cancel", false, "take back an unfinished restore, and return to the old hosts")
	f.BoolVar(&o.newHostsGone, "new-hosts-gone", false, "with --cancel: confirm that no node of the restore runs, or will start again")
	own.register(f)
	return cmd
}

func (a *app) restore(ctx context.Context, d *clusterdir.Dir, o restoreOptions) error {
	nodes, errNodes := d.NodesToRestore(o.hosts)
	identities, errKeys := d.Identities(o.identityFiles)
	ca, errCA := d.CA()
	if err := errors.Join(cmp.Or(errNodes, errCA), errKeys); err != nil {
		return cli.Usage(err)
	}
	answers := probe.Hosts(ctx, d.MustBeDown(nodes), ca)
	if running, found := answers.Running(nodes); found {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("a node of this cluster still runs at %s, so nothing was changed\n"+
			"hint: a cluster that has lost one node needs `tercet cluster replace`, and one that has lost two can be recovered "+
			"from the third (docs/operating.md); to go back to a backup, first stop all its nodes%s", running.Node.Host, orCancel(d)))
	}
	if len(answers) > 0 && !o.oldHostsGone {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was changed, because the old cluster may still run:\n%s\n"+
			"hint: check that %s is this cluster's directory; only if something else has got those addresses, add --old-hosts-gone",
			answers, d.Path("")))
	} else if len(answers) > 0 {
		a.Note("warning: with --old-hosts-gone, none of these counts as the old cluster:\n%s", answers)
	}
	if d.State() == clusterdir.Restoring {
		o.id = cmp.Or(o.id, d.Restore.Backup) // the new cluster may have a newer one by now
	}
	id, err := a.selectBackup(ctx, d, o.id, identities)
	if err != nil {
		return err
	}
	if id == "" {
		a.Note("%s picks the newest backup, and `tercet setup` says which", nodes[0].Host)
	} else {
		a.Note("%s restores %s", nodes[0].Host, backup.Describe(id, time.Now()))
	}
	if !o.oldHostsGone {
		return cli.WithExit(cli.ExitPrecondition, errors.New("nothing was changed: no node of the old cluster responds, but it may "+
			"only be cut off from this machine, and two clusters would both deliver its messages\n"+
			"hint: make sure that its hosts are gone or stay off, and add --old-hosts-gone"))
	}
	if err := d.BeginRestore(nodes, id, identities); err != nil {
		return err
	}
	a.Note("your own settings are not restored, and pushes resume at once: before `tercet setup`, put those that they need, " +
		"such as TERCET_PUSH_ALLOW, into /etc/tercet/environment on each new host")
	a.Note("%s holds the backups' key: pipe it to its host, and do not copy it there", d.Path(clusterdir.BundleFile(nodes[0])))
	return a.printBundles(d, nodes, "  "+finishLine(d))
}

func orCancel(d *clusterdir.Dir) string {
	if !d.State().InRestore() {
		return ""
	}
	return "; to give up the unfinished restore, run: " + cancelLine(d)
}

// selectBackup returns the ID of the backup to restore. If only the hosts reach the destination, it returns the given one.
func (a *app) selectBackup(ctx context.Context, d *clusterdir.Dir, id, identities string) (string, error) {
	if id != "" && !backup.IsID(id) {
		return "", cli.Usage(fmt.Errorf("--id %q: want a backup's ID from `tercet backup list`, such as 20270114T020000.000Z", id))
	}
	if !d.Backup.InS3() {
		return id, nil
	}
	args := []string{"select"}
	if id != "" {
		args = append(args, "--id", id)
	}
	out, err := runBackup(ctx, d, identities, append(args, "--", d.Backup.Destination)...)
	switch code := cli.ExitCode(err); {
	case err == nil:
		return strings.TrimSpace(out), nil
	case code == cli.ExitNotFound, code == cli.ExitPrecondition, ctx.Err() != nil:
		return "", err
	}
	a.Note("warning: this machine cannot read %s: %v", d.Backup.Destination, err)
	return id, nil
}
