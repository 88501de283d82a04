package network

import (
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// This file orders the cells' copies of the root's tables, so that a cell can catch up from any other.
// Routes have versions of their own.

// StampsTable has a Stamp for each copied table. It is not shared. The root has one only after a
// restore, for the copy from which it has continued.
const StampsTable = seal.StampsTable

// A Stamp places a copy of a table in the log of the root with the cluster ID Root. The copy has every
// change up to the index Low. It has none after High, except from a later copy that was interrupted.
type Stamp struct {
	Root string `json:"root"`
	Low  uint64 `json:"low"`
	High uint64 `json:"high"`
	// Generation orders the clusters that have been the root. The first has 1.
	Generation uint64 `json:"generation"`
}

// A Copy is a table as one node has it.
type Copy struct {
	Stamp     Stamp
	Documents []proto.StoredDocument
}

// Supersedes reports whether the copy may replace one with the stamp old.
func (c *Copy) Supersedes(old Stamp) bool {
	if c.Stamp.Root == old.Root {
		return c.Stamp.Low > old.Low && c.Stamp.Low >= old.High
	}
	return c.Stamp.Generation > old.Generation
}

// hasLater reports whether a node's copy of a table supersedes a stamp.
func (s *Status) hasLater(table string, old Stamp) bool {
	return (&Copy{Stamp: s.Stamps[table]}).Supersedes(old)
}

// stamp returns the stamp of this cell's table. index is the position of the state that query
// reads. Until a restored root has resumed, its tables are copies of a former root's.
func (v *View) stamp(query reader, table string, index uint64) (s Stamp, err error) {
	var root Member // the view may be ahead of that state
	if v.Self == route.Root {
		_, err = get(query, CellsTable, MemberKey(route.Root), &root)
	}
	if err == nil {
		_, err = get(query, StampsTable, table, &s)
	}
	if root.ClusterID == v.clusterID && root.State == wire.CellActive {
		s = Stamp{root.ClusterID, index, index, s.Generation + 1}
	}
	return s, err
}

// RootStamp reads the stamp of a table linearizably. It runs on a node of the root.
func (n *Network) RootStamp(ctx context.Context, table string) (Stamp, error) {
	index, err := askIndex.AskLeader(ctx, n, route.Root, nil)
	if err != nil {
		return Stamp{}, err
	}
	return n.View().stamp(n.Reader(ctx, route.Root), table, index)
}

// readCopy reads a copied table from this node's applied state, which needs no quorum.
func (n *Network) readCopy(table string) (*Copy, error) {
	v := n.View()
	if v.Cells == nil || v.clusterID == "" || !slices.Contains(n.Tables(), table) {
		return nil, Unavailable(v.Self)
	}
	stamp := func() (Stamp, error) { return v.stamp(n.node.StaleQuery, table, n.node.Status().AppliedIndex) }
	return CopyBetween(stamp, n.node.StaleQuery, table)
}

// CopyBetween reads a table between two readings of its stamp.
func CopyBetween(stamp func() (Stamp, error), query reader, table string) (*Copy, error) {
	for {
		before, err := stamp()
		if err != nil {
			return nil, err
		}
		rows, err := documents.Read(query, table, "")
		if err != nil {
			return nil, err
		}
		if after, err := stamp(); err != nil || after.Root == before.Root {
			return &Copy{Stamp{before.Root, before.Low, after.High, before.Generation}, rows}, err
		}
	}
}

// askIndex returns an index of a cell's log that covers every change made before the request.
var askIndex = Subject[[]byte, uint64]{Name: "cell index", Timeout: refreshTimeout}

func (n *Network) serveIndex(ctx context.Context, _ []byte) (uint64, error) {
	_, err := n.Read(ctx, n.View().Self, CellsTable, InstallationKey) // confirms that this node still leads
	return n.node.Status().AppliedIndex, err
}

var askTable = Subject[string, *Copy]{Name: "table"}

func (n *Network) serveTable(_ context.Context, table string) (*Copy, error) {
	if later := n.LaterCopies()[table]; later != nil {
		return later, nil
	}
	return n.readCopy(table)
}

// pullCopies fetches the tables of which another cell's node has a later copy. This cell can then catch
// up even if that node has no quorum, or fails a moment later.
func (n *Network) pullCopies(ctx context.Context, cell route.Cell, s *Status, client *link.Client) error {
	stamps, _ := n.copies.summary()
	for table, known := range stamps {
		if cell == route.Root {
			known.High = 0 // its heartbeat has the stamp of the last change, and its copy a current one
		}
		if !s.hasLater(table, known) {
			continue
		}
		if later, err := askTable.AskAt(ctx, client, table); err == nil {
			n.copies.offer(table, later)
		} else if errs.CodeOf(err) != errs.Unsupported {
			return err
		}
	}
	return nil
}

// LaterCopies returns, by table, the copies that this node has fetched and its cell has to store.
func (n *Network) LaterCopies() map[string]*Copy { return n.copies.unstored() }
