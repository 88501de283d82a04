package directory

import (
	"time"

	"tercet.dev/tercet/engine/proto"
)

// SetReachedAt records the address at which a node has accepted a connection.
func (d *Directory) SetReachedAt(id proto.NodeID, addr string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.reached[id] != addr {
		d.reached[id], d.dirty = addr, true
	}
}

// ReachedAt returns the address at which a node last accepted a connection, or "".
func (d *Directory) ReachedAt(id proto.NodeID) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reached[id]
}

// ReportedElsewhere returns an address other than current that a recent status message gives for a
// node, or "". It is a random one if they differ.
func (d *Directory) ReportedElsewhere(id proto.NodeID, current string, now time.Time) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.statuses {
		addr := c.Connected[id]
		if c.ID == id {
			addr = c.Peer
		}
		if addr != "" && addr != current && now.Sub(c.at) < statusAgeMax {
			return addr
		}
	}
	return ""
}
