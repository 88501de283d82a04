package setupcmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/hostsetup"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/backup"
)

type setupOptions struct {
	dir                  string
	adopt, ignoreAddress bool
}

func (a *app) setupCommand() *cobra.Command {
	var o setupOptions
	var data string
	cmd := &cobra.Command{
		Use:     "setup",
		Short:   "Set up this host as a node, from a bundle on stdin",
		GroupID: cli.GroupRun,
		Long: `Reads a bundle from 'tercet cluster init', 'replace --dir', 'restore', 'change' or 'renew'. It writes /etc/tercet.yaml
and /etc/tercet/, checks the backup destination as the user tercet, and starts the node and the backup timer. It does
not wait for the other nodes.

It is safe to repeat. It refuses data that it did not create, and overwrites no file that you have edited.

Without root or systemd, or with --dir, it writes into a directory and prints the command that starts the node.`,
		Example: cli.Examples(`
			ssh q1.example.com sudo tercet setup < prod/n1.bundle
			ssh q1.example.com sudo tercet setup --adopt < prod/n1.bundle
			tercet setup --dir /srv/tercet < n1.bundle
			tercet setup --dir /srv/tercet -o json < n1.bundle | jq -r .start`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := a.Interruptible(cmd.Context())
			defer cancel()
			b, err := a.readBundle(ctx)
			if err != nil {
				return cli.Usage(err)
			}
			if data != "" && b.Install != nil {
				return hostsetup.Prepare(ctx, data, b, hclog.New(&hclog.LoggerOptions{Output: a.Err, DisableTime: true}))
			}
			return a.setup(ctx, b, o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "`directory` for all files, instead of the package's paths and services (default without root or systemd: tercet-NODE)")
	f.BoolVar(&o.adopt, "adopt", false, "after the loss of a directory, give this node only the admin token, backup key and ID of the bundle's")
	f.BoolVar(&o.ignoreAddress, "ignore-address", false, "restore although the bundle's host has a private address that this host lacks, as behind NAT")
	f.StringVar(&data, hostsetup.PrepareFlag, "", "only obtain the peer certificate of this data directory; set by setup")
	f.Lookup(hostsetup.PrepareFlag).Hidden = true
	return cmd
}

func (a *app) readBundle(ctx context.Context) (*bundle.Bundle, error) {
	if cli.IsTerminal(a.In) {
		return nil, errors.New("want a bundle on stdin, as in: tercet setup < n1.bundle")
	}
	text, err := a.ReadAll(ctx, userfile.BytesMax+1)
	if err == nil {
		text, err = userfile.ReadAll("stdin", bytes.NewReader(text))
	}
	if err != nil {
		return nil, err
	}
	b, err := bundle.Parse(text)
	if err == nil && b.Restores() && isFile(a.In) {
		return nil, fmt.Errorf("this bundle holds the backups' key, which must not be stored on a host: delete this copy, "+
			"and pipe the bundle from your machine, as in: %s < %s.bundle\nhint: if sudo needs a password, "+
			"send that ahead of the bundle (docs/production.md)", shell.Line("ssh", b.Node.Host, "sudo", "tercet", "setup"), b.Node.ID)
	}
	return b, err
}

func isFile(in io.Reader) bool {
	f, ok := in.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular()
}

func (a *app) setup(ctx context.Context, b *bundle.Bundle, o setupOptions) (err error) {
	dir := o.dir
	if dir == "" && !hostsetup.CanUseSystemd() {
		dir = "tercet-" + b.Node.ID
		a.Note("without root or systemd, setup uses the directory %s", dir)
	}
	var host *hostsetup.Host
	if dir == "" {
		host, err = hostsetup.Packaged(a.Note)
	} else {
		host, err = hostsetup.InDirectory(dir, a.Note)
	}
	if err != nil {
		return err
	}
	host.IgnoreAddress = o.ignoreAddress
	install := host.Install
	if o.adopt {
		install = host.Adopt
	}
	if err := install(ctx, b); err != nil {
		return err
	}
	out := map[string]string{"node": b.Node.ID, "config": host.Config}
	if b.Restores() {
		out["restored"] = host.Restored()
		a.Note("%s has restored %s", b.Node.ID, backup.Describe(host.Restored(), time.Now()))
	}
	switch {
	case o.adopt && dir == "":
		return a.Printf(out, "%s belongs to the new directory.\n", b.Node.ID)
	case o.adopt:
		return a.Printf(out, "%s belongs to the new directory. Send it SIGHUP, so that it reads the new admin token.\n", b.Node.ID)
	case b.Install == nil && b.Format == bundle.FormatLatest:
		return a.Printf(out, "%s has its new settings and certificate. It needs no restart.\n", b.Node.ID)
	case b.Install == nil:
		return a.Printf(out, "%s has its new certificate. A running node loads it by itself.\n", b.Node.ID)
	case dir == "":
		return a.Printf(out, "%s and its backup timer have started, with %s.\n", b.Node.ID, host.Config)
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	out["start"], out["backup"] = shell.Line(program, "server", "--config", host.Config), host.BackupCommand(program)
	return a.Printf(out, "%s is set up. Start it under a supervisor:\n\n  %s\n\n"+
		"Run this daily with sh, as from cron, within the same hour on all hosts:\n\n  %s\n", b.Node.ID, out["start"], out["backup"])
}
