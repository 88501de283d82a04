package raft

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/wal/disk"
)

// A log holds one cluster ID from its bootstrap and one more for each recovery. A node that replays it from the start passes through
// all of them, so the first ID in its state may be outdated. The authoritative ID is the one in node.json or, for a joining node, the
// one it was given on admission.

// checkClusterID compares, at start, the cluster ID in the replayed state with the one in node.json.
func (n *Node) checkClusterID() error {
	have, ident := n.replica.Engine.ClusterID(), n.dir.Identity
	switch {
	case ident.Joins && ident.Cluster == "":
		// A joining node has no cluster ID yet. It learns the ID when it requests admission again.
	case have == "" || ident.Cluster == "" || ident.Previous != "" || have == ident.Cluster:
		n.followClusterID()
	case n.isAppliedMember(n.id):
		// node.json is outdated: earlier releases saved the first cluster ID that a joining node replayed. The applied state lists this
		// node as a member, so it includes the node's admission, and its cluster ID is the current one.
		n.log.Warn("correcting the cluster ID in "+datadir.IdentityName, "from", ident.Cluster, "to", have)
		n.adoptClusterID(have)
	default:
		return &StartError{Kind: ErrForeign, Remedy: datadir.ReplaceRemedy(n.cfg.Name),
			Message: fmt.Sprintf("%s holds the state of cluster %s and the identity of cluster %s", n.cfg.Dir, have, ident.Cluster)}
	}
	return nil
}

// applied runs on the apply goroutine after each batch of entries.
func (n *Node) applied() {
	if n.clusterID.Load() == nil {
		n.followClusterID()
	}
}

// followClusterID adopts the applied state's cluster ID if the node expects that ID, or none yet. Otherwise it records in node.json that
// the state still has an ID from before a recovery.
func (n *Node) followClusterID() {
	have, want := n.replica.Engine.ClusterID(), n.mesh.Cluster()
	switch {
	case have == "":
	case want == "" || want == have:
		n.adoptClusterID(have)
	case n.dir.Identity.Previous == "":
		n.saveClusterID(want, have)
	}
}

// adoptClusterID makes id, which the applied state holds, the node's cluster ID.
func (n *Node) adoptClusterID(id string) {
	n.clusterID.Store(&id)
	n.mesh.SetCluster(id)
	ident := n.dir.Identity
	if ident.Cluster == id && ident.Previous == "" {
		return
	}
	if ident.Previous != "" || ident.Joins {
		// Checkpoint first, so that a power loss cannot roll the state back to an earlier cluster ID.
		if _, err := n.replica.Engine.Checkpoint(); err != nil {
			n.fatal(fmt.Errorf("checkpoint: %w", err))
			return
		}
	}
	n.saveClusterID(id, "")
}

func (n *Node) saveClusterID(id, previous string) {
	ident := n.dir.Identity
	ident.Cluster, ident.Previous = id, previous
	if err := n.dir.SetIdentity(ident); err != nil {
		n.fatal(fmt.Errorf("writing %s: %w", datadir.IdentityName, err))
	}
}

// isAppliedMember reports whether the last applied configuration lists id.
func (n *Node) isAppliedMember(id proto.NodeID) bool {
	return slices.ContainsFunc(n.replica.Engine.Members(), func(m proto.Member) bool { return m.ID == id })
}

// Belongs reports whether a data directory already belongs to a cluster, so that its bootstrap settings no longer matter.
func Belongs(dir string) bool {
	id, err := datadir.ReadIdentity(disk.OS(), dir)
	return err == nil && id.Cluster != ""
}
