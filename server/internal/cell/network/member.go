package network

import (
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// retiredKey names the document in IdentityTable with the ID of a cluster that was replaced or removed.
const retiredKey = "retired"

// Replaced reports whether a cluster was this cell before another took its place.
func (m *Member) Replaced(clusterID string) bool { return slices.Contains(m.Former, clusterID) }

// Replace gives the cell to another cluster. former lists further clusters that have been the cell.
func (m *Member) Replace(clusterID string, former ...string) {
	all := slices.Concat(m.Former, former, []string{m.ClusterID})
	all = slices.DeleteFunc(all, func(id string) bool { return id == clusterID })
	m.ClusterID, m.Former = clusterID, slices.Compact(slices.Sorted(slices.Values(all)))
}

// Merge adds another cell's record to that of a restored root, which may itself have removed or
// replaced the cell since. later says that theirs is from a later copy of the table.
func (m *Member) Merge(theirs Member, later bool) {
	former := slices.Concat(m.Former, theirs.Former)
	switch {
	case m.ID == route.Root:
		former = append(former, theirs.ClusterID)
	case m.State == Removed:
	case theirs.State == Removed || theirs.Replaced(m.ClusterID):
		*m = theirs
	case m.Returned || m.Replaced(theirs.ClusterID):
	case m.State == wire.CellJoining && m.ClusterID != theirs.ClusterID:
		former = append(former, theirs.ClusterID)
	case later:
		*m = theirs
	}
	m.Replace(m.ClusterID, former...)
}

// Is reports whether a node belongs to the recorded cluster, or to one that has replaced it.
func (m *Member) Is(s *Status) bool {
	return s.ClusterID == m.ClusterID || !s.Detached && slices.Contains(s.Former, m.ClusterID)
}

// checkCluster refuses a caller whose last heartbeat, s, named another cluster than the cell's.
func (n *Network) checkCluster(m *Member, s *Status) error {
	if m.Is(s) && (s.ClusterID == m.ClusterID || s.Level >= n.View().MinLevel) {
		return nil
	}
	return errs.New(errs.CellUnavailable, "cell %d is cluster %s, and the caller is not", m.ID, m.ClusterID)
}

// retire stops this node's service, and records that in the log for the cell's other nodes and restarts.
func (n *Network) retire(cause error) {
	n.update(func(v *View) bool {
		if !v.Is(Retired) {
			n.log.Error("this cluster is no longer a cell, and serves no messages", "reason", cause)
		}
		v.retiredID = v.clusterID
		return true
	})
}

// recordRetirement waits until the cell is retired, and then stores that.
func (n *Network) recordRetirement(ctx context.Context) {
	for retry := n.Await(ctx, Retired); retry; retry = syncutil.Sleep(ctx, retryEvery) {
		if _, err := n.Write(ctx, &proto.Document{Table: IdentityTable, Key: retiredKey, Value: []byte(n.View().clusterID)}); err == nil {
			n.log.Info("retirement recorded")
			return
		}
	}
}

// Clusters names this cluster, and those that were removed or replaced, by cell number and cluster ID.
func (v *View) Clusters() (own string, retired []string) {
	name := func(cell route.Cell, id string) string { return MemberKey(cell) + "/" + id }
	for _, m := range v.byKey {
		for _, id := range m.Former {
			retired = append(retired, name(m.ID, id))
		}
		if m.State == Removed {
			retired = append(retired, name(m.ID, m.ClusterID))
		}
	}
	return name(v.Self, v.clusterID), retired
}
