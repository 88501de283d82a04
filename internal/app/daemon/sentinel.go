package daemon

import "net"

// sentinelPorts implements push.Options.OwnPorts. Pushes begin before the Valkey server does, so this node's port comes from its flag.
func (n *Node) sentinelPorts() (ports []uint16) {
	if srv := n.valkeyServer.Load(); srv != nil {
		ports = srv.SentinelPorts()
	}
	if _, service, err := net.SplitHostPort(n.cfg.Valkey.Sentinel); err == nil {
		port, _ := net.LookupPort("tcp", service) // the node listens on it
		ports = append(ports, uint16(port))
	}
	return ports
}
