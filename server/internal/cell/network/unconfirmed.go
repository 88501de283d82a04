package network

import (
	"time"

	"tercet.dev/tercet/server/internal/cell/route"
)

// This file finds the cells that may lack a change, for tercet doctor.

// unconfirmedAfter is how long a running cell's copy may differ from the root's before it is reported.
const unconfirmedAfter = 5 * time.Second

// Unconfirmed returns the root's tables that a cell is not known to have in their current state.
func (n *Network) Unconfirmed(cell route.Cell) (tables []string) {
	up, known := n.Up(cell), n.lastStatuses()
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for _, table := range n.Tables() {
		// Copies differ for a moment after each change, so one that is still moving is not reported.
		since, differs := n.peers.unchanged[copyOf{cell, table}]
		if (!up || differs && time.Since(since.at) > unconfirmedAfter) && mayLack(known, cell, table) {
			tables = append(tables, table)
		}
	}
	return tables
}

// mayLack reports whether a cell's last status leaves open that it lacks a change of a table. An equal
// digest does not settle that: the cell may have copied a token since, and missed its revocation.
func mayLack(known map[route.Cell]Status, cell route.Cell, table string) bool {
	if cell == route.Root {
		return false
	}
	own := known[cell]
	for other, s := range known {
		if table != RoutesTable && s.hasLater(table, own.Stamps[table]) ||
			other == route.Root && s.Digests[table] != own.Digests[table] {
			return true
		}
	}
	return false
}

type copyOf struct {
	cell  route.Cell
	table string
}

// sighting has the time since which a copy has had one digest that is not the root's.
type sighting struct {
	digest uint64
	at     time.Time
}

// watchCopies updates the sightings of all cells' copies.
func (n *Network) watchCopies(v *View) {
	known := n.lastStatuses()
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for table, want := range known[route.Root].Digests {
		for _, m := range v.Cells {
			key, have := copyOf{m.ID, table}, known[m.ID].Digests[table]
			if old, seen := n.peers.unchanged[key]; have == want || !n.Up(m.ID) {
				delete(n.peers.unchanged, key)
			} else if !seen || old.digest != have {
				n.peers.unchanged[key] = sighting{have, time.Now()}
			}
		}
	}
}

// lastStatuses returns this node's status, and the last one of each other cell's leader.
func (n *Network) lastStatuses() map[route.Cell]Status {
	v := n.View()
	known := map[route.Cell]Status{v.Self: *n.Status()}
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for cell, s := range n.peers.heard {
		if cell != v.Self && v.Member(cell) != nil {
			known[cell] = *s
		}
	}
	return known
}
