package peer

import (
	"context"
	"net"
)

// dialElsewhere looks for a node that cannot be reached at an address. It returns nil, or a connection and its address.
func (l *Link) dialElsewhere(ctx context.Context, failed string) (*Conn, string) {
	m := l.mesh
	for _, address := range []string{m.sourceAddress(l.peer, failed), m.o.Told(l.peer)} {
		if address == "" || address == failed {
			continue
		}
		if conn, err := m.dial(ctx, l.peer, address, l.purpose); err == nil {
			return conn, address
		}
	}
	return nil, ""
}

// sourceAddress replaces the host name in a node's address by the IP address from which that node is connected, or returns "".
// A restarted pod connects from its new address while DNS caches still give the old one.
func (m *Mesh) sourceAddress(id ID, address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil || net.ParseIP(host) != nil {
		return ""
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	source, latest := "", int64(-1)
	for w, dialled := range m.mu.wires {
		if heard := w.nodeHeard.Load(); dialled != nil || heard == nil || heard != m.mu.heard[id] {
			continue
		}
		// A loopback source is a sidecar proxy. Connections from the old address may not have timed out yet.
		if from, ok := w.nc.RemoteAddr().(*net.TCPAddr); ok && !from.IP.IsLoopback() && w.heard.Load() > latest {
			source, latest = net.JoinHostPort(from.IP.String(), port), w.heard.Load()
		}
	}
	return source
}
