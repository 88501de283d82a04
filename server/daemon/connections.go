package daemon

import (
	"tercet.dev/tercet/internal/sys/descriptors"
	"tercet.dev/tercet/server"
)

// limitConnections fits the client ports' connection limits to the limit on open files.
func (n *Node) limitConnections() {
	files := descriptors.OfProcess()
	each := files.Port()
	// One address, such as a proxy's, always leaves room for health checks from another.
	n.httpLimits = server.Limits{Connections: each, ConnectionsPerAddr: min(each-each/8, descriptors.PortMax/2)}
	n.cfg.Valkey.connections = each
	if files.Incoming() < 2*descriptors.PortMax {
		n.log.Warn("the limit on open files lowers the connection limits; raise it with ulimit -n or LimitNOFILE",
			"limit", files, "recommended", descriptors.Recommended, "incoming", files.Incoming(), "outgoing", files.Outgoing())
	}
}
