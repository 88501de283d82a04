package cli

import "tercet.dev/tercet/server/api"

// PreferWorkerURL takes the servers from TERCET_URL, as the workers of `tercet init` do, unless the command line names a cluster.
// Like --server, that deselects the current context.
func (c *Connection) PreferWorkerURL(getenv func(string) (string, bool)) {
	value, set := getenv("TERCET_URL")
	if set && c.context == "" && !c.onCommandLine("server") {
		nodes, _ := getenv("TERCET_NODES")
		c.servers = api.ServersOf(value, nodes)
		c.serversVariable = "TERCET_URL"
		c.flags.Lookup("server").Changed = true
	}
}
