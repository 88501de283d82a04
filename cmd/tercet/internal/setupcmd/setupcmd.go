// Package setupcmd implements the commands that set up a production cluster: `tercet cluster init`, `finish`, `renew`,
// `change`, `restore` and `replace --dir` on the operator's machine, and `tercet setup` and `tercet restart` on each host.
package setupcmd

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/internal/input/shell"
)

type app struct{ *cli.App }

// Extend adds this package's commands to the top-level commands, which include `tercet cluster`.
func Extend(shared *cli.App, commands []*cobra.Command) []*cobra.Command {
	a := &app{shared}
	cluster := named(commands, "cluster")
	cluster.AddCommand(a.initCommand(), a.finishCommand(), a.renewCommand(), a.changeCommand(), a.restoreCommand())
	a.extendReplace(named(cluster.Commands(), "replace"))
	return append(commands, a.setupCommand(), a.restartCommand())
}

func named(commands []*cobra.Command, name string) *cobra.Command {
	return commands[slices.IndexFunc(commands, func(c *cobra.Command) bool { return c.Name() == name })]
}

// ownCertificates are the flags for certificates that do not come from the directory's CA.
type ownCertificates struct{ certs, keys []string }

func (o *ownCertificates) register(f *pflag.FlagSet) {
	f.StringArrayVar(&o.certs, "tls-cert", nil, "PEM `file` with your own certificate chain; repeat it if each host has its own")
	f.StringArrayVar(&o.keys, "tls-key", nil, "PEM `file` with the private key of each --tls-cert, in the same order")
}

// open reads a directory, and gives it these certificates.
func (o *ownCertificates) open(path string) (*clusterdir.Dir, error) {
	d, err := clusterdir.Open(path)
	if err != nil {
		return nil, err
	}
	return d, cli.Usage(d.TLS.UseFiles(o.certs, o.keys))
}

// printBundles prints the commands that install the nodes' bundles, and then the text next.
func (a *app) printBundles(d *clusterdir.Dir, nodes bundle.Nodes, next string) error {
	var list []map[string]string
	var commands strings.Builder
	for _, n := range nodes {
		file := d.Path(clusterdir.BundleFile(n))
		list = append(list, map[string]string{"node": n.ID, "host": n.Host, "file": file})
		fmt.Fprintf(&commands, "  %s < %s\n", shell.Line("ssh", n.Host, "sudo", "tercet", "setup"), shell.Word(file))
	}
	out := map[string]any{"bundles": list}
	if d.State() == clusterdir.Restoring {
		a.Note("these are the bundles of a restore; to return to the cluster on %s instead, run: %s", hosts(d.Restore.OldNodes), cancelLine(d))
		if d.Restore.Backup != "" {
			out["backup"] = d.Restore.Backup
		}
	}
	return a.Printf(out, "Next, run:\n\n%s%s\n", commands.String(), next)
}

func finishLine(d *clusterdir.Dir) string {
	return shell.Command("tercet cluster finish %s", d.Path(""))
}
