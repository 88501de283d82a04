package network

import (
	"context"
	"encoding/json"
	"maps"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/route"
)

// This file orders the cells' copies of the root's tables, so that a cell can tell from any other that
// it is behind. Routes have versions of their own.

// StampsTable has a Stamp for each copied table. It is not shared.
const StampsTable = "cell-stamps"

// A Stamp places a copy of a table in the log of the root with the cluster ID Root. The copy has every
// change up to the index Low, and none after High.
type Stamp struct {
	Root string `json:"root"`
	Low  uint64 `json:"low"`
	High uint64 `json:"high"`
}

// Supersedes reports whether a copy may replace one with the stamp old.
func (s Stamp) Supersedes(old Stamp) bool {
	return s.Root == old.Root && s.Low > old.Low && s.Low >= old.High
}

func (v *View) setStamps(documents []engine.StoredDocument) error {
	v.Stamps = maps.Clone(v.Stamps)
	for _, d := range documents {
		var s Stamp
		if err := json.Unmarshal(d.Value, &s); err != nil {
			return err
		}
		v.Stamps[d.Key] = s
	}
	return nil
}

const subjectIndex = "cell index"

// RootIndex returns an index of the root's log that covers every change made before the call.
func (n *Network) RootIndex(ctx context.Context) (uint64, error) {
	return decode[uint64](n.AskLeader(ctx, route.Root, subjectIndex, nil))
}

func (n *Network) serveIndex([]byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
	defer cancel()
	_, err := n.Read(ctx, n.View().Self, CellsTable, InstallationKey) // confirms that this node still leads
	return encode(n.node.Status().AppliedIndex), err
}

// A lag says that a cell had a later copy of a table at some time.
type lag struct {
	source route.Cell
	stamp  Stamp
	at     time.Time
}

// compareCopies records the tables of which another cell's node has a later, different copy.
func (n *Network) compareCopies(cell route.Cell, s *Status) {
	v := n.View()
	if v.Self == route.Root || !v.Versioned {
		return
	}
	for table, stamp := range s.Stamps {
		own, copied := v.digests[table]
		later := stamp.Supersedes(v.Stamps[table]) || cell == route.Root && stamp.Root != v.Stamps[table].Root
		if copied && later && table != RoutesTable && s.Digests[table] != own {
			n.peers.mu.Lock()
			lags := maps.Clone(*n.lags.Load())
			lags[table] = lag{cell, stamp, time.Now()}
			n.lags.Store(&lags)
			n.peers.mu.Unlock()
		}
	}
}

// Behind returns a cell that is up and has a later copy of a table.
func (n *Network) Behind(table string) (source route.Cell, behind bool) {
	l, known := (*n.lags.Load())[table]
	if !known {
		return 0, false
	}
	own := n.View().Stamps[table]
	return l.source, (own.Root != l.stamp.Root || own.Low < l.stamp.Low) && time.Since(l.at) < heartbeatEvery+heartbeatLate
}

// unconfirmedAfter is how long a running cell's copy may differ from the root's before it is reported.
const unconfirmedAfter = 5 * time.Second

// Unconfirmed returns the root's tables that a cell is not known to have in their current state.
func (n *Network) Unconfirmed(cell route.Cell) (tables []string) {
	up := n.Up(cell)
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	root, own := n.digestsOf(route.Root), n.digestsOf(cell)
	for _, table := range n.Tables() {
		// Copies differ for a moment after each change, so one that is still moving is not reported.
		since := n.peers.unchanged[copyOf{cell, table}]
		if root != nil && root[table] != own[table] && (!up || !since.at.IsZero() && time.Since(since.at) > unconfirmedAfter) {
			tables = append(tables, table)
		}
	}
	return tables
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
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for table, want := range n.digestsOf(route.Root) {
		for _, m := range v.Cells {
			key, have := copyOf{m.ID, table}, n.digestsOf(m.ID)[table]
			if old, seen := n.peers.unchanged[key]; have == want || !n.Up(m.ID) {
				delete(n.peers.unchanged, key)
			} else if !seen || old.digest != have {
				n.peers.unchanged[key] = sighting{have, time.Now()}
			}
		}
	}
}

// digestsOf returns the last known hashes of a cell's tables. The caller holds peers.mu.
func (n *Network) digestsOf(cell route.Cell) map[string]uint64 {
	if v := n.View(); cell == v.Self {
		return v.digests
	} else if s := n.peers.heard[cell]; s != nil {
		return s.Digests
	}
	return nil
}
