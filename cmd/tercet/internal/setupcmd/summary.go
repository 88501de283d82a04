package setupcmd

import (
	"cmp"
	"fmt"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clusterdir"
	"tercet.dev/tercet/internal/input/shell"
)

// printSummary names the files of the secrets, and prints none, since the output may go to a CI log.
func (c *cluster) printSummary(context string) error {
	d := c.dir
	var text strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&text, format+"\n", args...) }
	file := func(name string) string { return shell.Word(d.Path(name)) }

	line("The cluster is ready. Daily backups go to %s.\n", cmp.Or(d.Backup.Destination, "each host's disk"))
	line("  %s", shell.Command("tercet doctor --production --context %s", context))
	line("  %s    # later commands then go to this cluster", shell.Command("tercet context use %s", context))

	line("\nAn application connects with:\n")
	line("  export TERCET_URL=%s", shell.Word(strings.Join(d.Nodes.URLs(), ",")))
	line("  export TERCET_TOKEN=$(cat %s)", file(clusterdir.AppToken))
	valkeyCLI := []string{"valkey-cli", "-h", d.Nodes[0].Host, "--tls"}
	if d.CAFile() != "" {
		line("  export TERCET_CA=%s NODE_EXTRA_CA_CERTS=%[1]s", file(clusterdir.CACert))
		valkeyCLI = append(valkeyCLI, "--cacert", d.CAFile())
	}
	if d.Valkey {
		line("\nA Valkey client connects to port %s of any host, with TLS, as the user default:\n", bundle.ValkeyPort)
		line("  REDISCLI_AUTH=$(cat %s) %s", file(clusterdir.ValkeyPassword), shell.Line(valkeyCLI...))
	}
	line("\nPrometheus scrapes with %s.", file(clusterdir.MonitorToken))

	line("\nKeep %s secret, and a copy of it in a safe place, away from the hosts and the backups:\n", file(""))
	rows := [][]string{
		{"", file(clusterdir.BackupKey), "without it, no backup can be restored"},
		{"", file(clusterdir.AdminToken), "gives full access to the cluster"},
	}
	if d.Has(clusterdir.CAKey) {
		rows = append(rows, []string{"", file(clusterdir.CAKey), "renews the certificates, which last two years, and certifies new hosts"})
	}
	if err := cli.Table(&text, rows); err != nil {
		return err
	}
	return c.Printf(map[string]any{"context": context, "servers": d.Nodes.URLs(), "directory": d.Path("")}, "%s", &text)
}
