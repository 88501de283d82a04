package network

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// The document tables of the cell layer.
const (
	// IdentityTable has the cell's private key under IdentityKey. It is not shared.
	IdentityTable, IdentityKey = seal.IdentityTable, seal.IdentityKey
	// CellsTable has a Member for each cell, and the Installation under InstallationKey.
	CellsTable, InstallationKey = "cells", "installation"
	// RoutesTable has a route.Route for each topic that has one.
	RoutesTable = seal.RoutesTable
)

// Removed is the Member.State of a cell that has left. Its record stays, so that its number is not reused.
const Removed = "removed"

// Member is a cell's record.
type Member struct {
	ID route.Cell `json:"id"`
	// State is wire.CellJoining, wire.CellActive, wire.CellDraining or Removed.
	State string `json:"state"`
	// Fresh is set until a new cell has confirmed that it is empty.
	Fresh bool `json:"fresh,omitempty"`
	// Returned is set while a cell joins that a restored root did not know.
	Returned bool `json:"returned,omitempty"`
	// Former are the IDs of the clusters that have been this cell before.
	Former []string `json:"former,omitempty"`
	// ClusterID is the ID that the cluster had when it was added. A restore or forced recovery gives it another.
	ClusterID string          `json:"clusterId"`
	Key       []byte          `json:"key"`
	Nodes     []wire.CellNode `json:"nodes"`
}

// MemberKey returns the key of a cell's record in CellsTable.
func MemberKey(id route.Cell) string { return fmt.Sprintf("%03d", id) }

// Installation holds what is common to all cells.
type Installation struct {
	// Secret authenticates message IDs and receipts in every cell. It is the root's, so that those from before the second cell stay valid.
	Secret   []byte        `json:"secret"`
	Balancer wire.Balancer `json:"balancer"`
	// Versioned is set once the cells stamp their copies of tables. MinLevel is the recorded Level.
	Versioned bool   `json:"versioned,omitempty"`
	MinLevel  uint32 `json:"minLevel,omitempty"`
	// Regional is set once a cell other than the root may hold a seal.Origin.
	Regional bool `json:"regional,omitempty"`
	// Freed is where a new route starts, so that it supersedes a freed route of the same topic.
	Freed Freed `json:"freed,omitzero"`
}

// Level returns the feature level that every cell has reached, and that a cell needs to join. The recorded one
// can be lower after an upgrade, but a cell below feature.Oldest counts as down.
func (i *Installation) Level() uint32 { return max(i.MinLevel, feature.Oldest) }

// Raise records that every cell has reached a level.
func (i *Installation) Raise(level uint32) { i.Versioned, i.MinLevel = true, max(i.MinLevel, level) }

// Freed is at least the version, and above the epoch, of every route that has been freed.
type Freed struct {
	Version uint64 `json:"version"`
	Epoch   uint64 `json:"epoch"`
}

// Cover raises f for a route.
func (f *Freed) Cover(version, epoch uint64) {
	*f = Freed{max(f.Version, version), max(f.Epoch, epoch+1)}
}

// View is a node's knowledge of the installation, from its own cell's copies. It is immutable.
type View struct {
	Phase Phase
	// Loaded is set once the cells have been read linearizably. Before, they may be of any age.
	Loaded bool
	Self   route.Cell
	Installation
	// Cells are sorted by number, and leave out those that were removed.
	Cells   []*Member
	Removed []route.Cell
	Routes  map[string]*route.Route
	// Changed is closed when the view is replaced.
	Changed chan struct{}

	// record is this cell's own, or nil. retiredID is a cluster ID that is known to be retired.
	record               *Member
	clusterID, retiredID string
	await                bool
	identity             *link.Identity
	byKey                map[link.Key]*Member
	// stored and routesDigest describe this cell's table of routes, as of the log index routesIndex or later.
	stored                    map[string]Stored
	routesDigest, routesIndex uint64
}

// Isolated reports whether the cluster must leave the other cells alone.
func (v *View) Isolated() bool { return v.Is(Unidentified | Detached | Retired) }

// RestoredRoot reports whether this is the root, between a restore or recovery and its activation.
func (v *View) RestoredRoot() bool {
	return v.Self == route.Root && v.Is(Unidentified|DetachedRoot|JoiningRoot)
}

// Route returns a topic's route.
func (v *View) Route(topic string) *route.Route {
	if r := v.Routes[topic]; r != nil {
		return r
	}
	return route.Default
}

// Member returns a cell's record, or nil.
func (v *View) Member(id route.Cell) *Member {
	if i, ok := slices.BinarySearchFunc(v.Cells, id, func(m *Member, id route.Cell) int { return int(m.ID) - int(id) }); ok {
		return v.Cells[i]
	}
	return nil
}

// MemberWith returns the record of the cell that has a key, or nil.
func (v *View) MemberWith(key link.Key) *Member {
	if m := v.byKey[key]; m != nil && m.State != Removed {
		return m
	}
	return nil
}

// IDs returns the numbers of the cells, or with states those of the cells in one of them.
func (v *View) IDs(states ...string) (ids []route.Cell) {
	for _, m := range v.Cells {
		if len(states) == 0 || slices.Contains(states, m.State) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// View returns the current view.
func (n *Network) View() *View { return n.view.Load() }

// Await waits until the cluster's phase is in a set, and reports false if ctx ends first.
func (n *Network) Await(ctx context.Context, set Phase) bool {
	for v := n.View(); !v.Is(set); v = n.View() {
		select {
		case <-v.Changed:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// Load brings the view of the cells and routes up to date with this cell's log.
func (n *Network) Load(ctx context.Context) error {
	return n.reload(func(q proto.Query) (proto.Answer, error) { return n.node.Query(ctx, q) }, true)
}

// followClusterID derives the cell's membership again if the node has learned its cluster ID since the view was made. A node that joins,
// or starts after a restore or recovery, learns it from the log.
func (n *Network) followClusterID() {
	if n.View().clusterID != n.node.Status().ClusterID {
		_ = n.reload(n.node.StaleQuery, false) // the next call tries again
	}
}

// update replaces the view with a changed copy, if change reports true.
func (n *Network) update(change func(*View) bool) {
	n.viewMu.Lock()
	defer n.viewMu.Unlock()
	old := n.View()
	v := *old
	if change(&v) {
		v.Phase = v.phase()
		if v.Is(Retired) {
			v.retiredID = v.clusterID // whatever later records say
		}
		v.Changed = make(chan struct{})
		n.view.Store(&v)
		close(old.Changed)
	}
}

// reload reads the cells and routes into the view. current says that query is linearizable.
func (n *Network) reload(query reader, current bool) error {
	var identity []proto.StoredDocument
	rows, err := documents.Read(query, CellsTable, "")
	if err == nil && len(rows) > 0 {
		identity, err = documents.Read(query, IdentityTable, "")
	}
	if err != nil {
		return err
	}
	n.update(func(v *View) bool {
		v.Loaded, err = v.Loaded || current, n.setCells(v, rows, identity)
		return err == nil
	})
	if err != nil {
		return fmt.Errorf("table %s: %w", CellsTable, err)
	}
	return n.loadRoutes(query)
}

func digest(documents []proto.StoredDocument) uint64 {
	h := xxhash.New()
	for _, d := range documents {
		_, _ = h.Write(codec.AppendBytes(codec.AppendBytes(nil, d.Key), d.Value))
	}
	return h.Sum64()
}

// setCells derives the cell's membership from its tables. The caller holds viewMu.
func (n *Network) setCells(v *View, documents, identity []proto.StoredDocument) (err error) {
	var newest uint64
	for _, d := range documents {
		newest = max(newest, d.Revision)
	}
	if newest < n.cellsRevision {
		return nil // a concurrent or linearizable read has seen a later state
	}
	n.cellsRevision = newest
	var removed []route.Cell
	cells, byKey := []*Member{}, map[link.Key]*Member{}
	var retired string
	for _, d := range identity {
		if d.Key == retiredKey {
			retired = string(d.Value)
		} else if v.identity == nil {
			if v.identity, err = link.NewIdentity(d.Value); err != nil {
				return err
			}
		}
	}
	for _, d := range documents {
		if d.Key == InstallationKey {
			v.Installation = Installation{}
			if err := json.Unmarshal(d.Value, &v.Installation); err != nil {
				return err
			}
			continue
		}
		m := new(Member)
		if err := json.Unmarshal(d.Value, m); err != nil || len(m.Key) != len(link.Key{}) {
			return fmt.Errorf("the record of cell %s cannot be parsed", d.Key)
		}
		byKey[link.Key(m.Key)] = m
		if m.State != Removed {
			cells = append(cells, m)
		} else {
			removed = append(removed, m.ID)
		}
	}
	// A cell's own record is written after the others, so a cluster without one is still on its own.
	if v.identity == nil || byKey[v.identity.Key] == nil {
		return nil
	}
	self := byKey[v.identity.Key]
	v.record, v.Self, v.Cells, v.Removed, v.byKey = self, self.ID, cells, removed, byKey
	v.clusterID = n.node.Status().ClusterID
	if v.clusterID == retired {
		v.retiredID = retired
	}
	return nil
}
