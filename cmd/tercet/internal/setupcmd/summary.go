package setupcmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/internal/input/shell"
)

// printSummary names the files of the secrets, and prints none, since the output may go to a CI log.
func (c *cluster) printSummary(context string, refused []refusal) error {
	d := c.dir
	var text strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&text, format+"\n", args...) }
	file := func(name string) string { return shell.Word(d.Path(name)) }

	state, refusedFiles := "The cluster is ready.", []string{}
	for _, r := range refused {
		state, refusedFiles = "The cluster is running.", append(refusedFiles, r.file)
		line("The cluster refuses %s. If you have replaced that secret, put the new one into the file.", file(r.file))
		line("If the file is current, as after the restore of an older backup, run:\n\n  %s\n", strings.Join(r.commands, "\n  "))
	}
	works := func(name string) bool { return !slices.Contains(refusedFiles, name) }

	line("%s Daily backups go to %s.\n", state, cmp.Or(d.Backup.Destination, "each host's disk"))
	line("  %s", shell.Command("tercet doctor --production --context %s", context))
	line("  %s    # later commands then go to this cluster", shell.Command("tercet context use %s", context))

	line("\nAn application connects with:\n")
	line("  export TERCET_URL=%s", shell.Word(strings.Join(d.Nodes.URLs(), ",")))
	if works(clusterdir.AppToken) {
		line("  export TERCET_TOKEN=$(cat %s)", file(clusterdir.AppToken))
	}
	valkeyCLI := []string{"valkey-cli", "-h", d.Nodes[0].Host, "--tls"}
	if d.CAFile() != "" {
		line("  export TERCET_CA=%s NODE_EXTRA_CA_CERTS=%[1]s", file(clusterdir.CACert))
		valkeyCLI = append(valkeyCLI, "--cacert", d.CAFile())
	}
	if d.Valkey && works(clusterdir.ValkeyPassword) {
		line("\nA Valkey client connects to port %s of any host, with TLS, as the user default:\n", bundle.ValkeyPort)
		line("  REDISCLI_AUTH=$(cat %s) %s", file(clusterdir.ValkeyPassword), shell.Line(valkeyCLI...))
	}
	if works(clusterdir.MonitorToken) {
		line("\nPrometheus scrapes with %s.", file(clusterdir.MonitorToken))
	}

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
	summary := map[string]any{"context": context, "servers": d.Nodes.URLs(), "directory": d.Path(""), "refused": refusedFiles}
	return c.Printf(summary, "%s", &text)
}
