package doctor

import (
	"fmt"
	"strings"
)

// manyConnections is more than a developer's tools open.
const manyConnections = 20

// checkOneNode reports Valkey clients that know only one node. A connector keeps a connection to every node, and other
// clients that can move ask for the topology.
func checkOneNode(f *Facts, report report) {
	var used []string
	var ports, connections int
	for _, n := range f.Nodes {
		open, hasPort := n.Metrics.gauge("tercet_compat_connections")
		if hasPort {
			ports++
		}
		if open > 0 {
			used, connections = append(used, n.ID), int(open)
		}
		for _, s := range n.Metrics.series("tercet_compat_commands_total") {
			if name := labelOf(s, "command"); strings.HasPrefix(name, "sentinel") || strings.HasPrefix(name, "cluster") {
				return
			}
		}
	}
	if ports > 1 && len(used) == 1 && connections >= manyConnections {
		report(Warning, fmt.Sprintf("all %d Valkey connections are to %s, so their clients may fail with that node", connections, used[0]),
			"run `tercet connect` beside each application; see docs/connector.md")
	}
}
