package sentinel

import "tercet.dev/tercet/compat/internal/cluster/peers"

// A node may have a second port that is only a sentinel. SENTINEL SENTINELS must list the same kind
// of port as the client has asked, so such a node asks the others for theirs.

// SetPort records this node's Sentinel port.
func (s *Sentinel) SetPort(port string) {
	s.ports.Store(s.Status().ID, port)
	s.hasPort.Store(true)
}

// Port returns a node's Sentinel port, or "" if it has none or has not answered yet.
func (s *Sentinel) Port(node string) string {
	stored, _ := s.ports.Load(node)
	port, _ := stored.(string)
	return port
}

// ServePort handles another node's request for this node's Sentinel port.
func (s *Sentinel) ServePort([][]byte) []peers.Item {
	self := s.Status().ID
	return []peers.Item{{Key: self, Value: s.Port(self)}}
}

func (s *Sentinel) fetchPorts() {
	if !s.hasPort.Load() {
		return
	}
	theirs, _ := s.Peers.Others(peers.SentinelPort) // cannot fail without arguments
	for _, it := range theirs {
		s.ports.Store(it.Key, it.Value)
	}
}
