package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/rebuild"
	"tercet.dev/tercet/raft/repairlog"
)

// askPeer is AskMember for a node that this node's configuration may not list yet.
func (n *Node) askPeer(ctx context.Context, to proto.NodeID, subject string, question []byte) ([]byte, error) {
	return n.mesh.Call(ctx, peerID(to), kindAsk, []byte{byte(len(subject))}, []byte(subject), question)
}

// catchUps returns the leader's report of the members that are not in sync. stale is set if this node has not applied as
// much as the leader had then, so that its own in-sync set may be outdated.
func (n *Node) catchUps(leader proto.NodeID, applied uint64) (_ map[proto.NodeID]CatchUp, stale bool) {
	if leader == n.id {
		return n.replica.CatchUps(), false
	}
	c, _ := n.directory.Get(leader)
	return c.CatchUps, c.Applied > applied
}

// progressHint says how far the members have come that are catching up. It is empty in a cluster that has all its zones.
func progressHint(nodes []NodeStatus, health Health) string {
	var hints []string
	for _, node := range nodes {
		if node.CatchUp != (CatchUp{}) && health != Healthy {
			hints = append(hints, fmt.Sprintf("%s is catching up: %s", node.ID, node.CatchUp))
		}
	}
	return strings.Join(hints, "; ")
}

// intact reports whether this node has no sign of damage, repair or divergence. A repair counts until a later scrub
// has found nothing.
func (n *Node) intact() bool {
	record := n.dir.Repairs.Record()
	repaired := slices.ContainsFunc(record.Repairs, func(r repairlog.Repair) bool { return r.Time.After(record.LastScrub.Started) })
	damaged := record.LastScrub.Damaged+record.Current.Damaged > 0 || len(n.replica.Engine.Integrity().DamagedPacks()) > 0
	diverged := slices.ContainsFunc(n.replica.Configuration().Servers, func(s hraft.Server) bool {
		return n.divergenceOf(proto.NodeID(s.ID)) != ""
	})
	return !repaired && !damaged && !diverged && record.Rebuild == (repairlog.Rebuild{}) && len(rebuild.Donors(n.dir)) == 0
}

// catchUpHint names the members that have no room for the snapshot that they need, and the remedy.
// It is empty if there are none.
func (n *Node) catchUpHint() string {
	var hints []string
	for _, s := range n.replica.Configuration().Servers {
		id := proto.NodeID(s.ID)
		if c, at := n.directory.Get(id); c.SnapshotShort > 0 && n.now().Sub(at) < diskStatusAgeMax {
			hints = append(hints, fmt.Sprintf("%s cannot catch up, because its snapshot needs about %d MiB more free space: "+
				"grow its volume; or, if the other nodes are undamaged and their data fits that volume, stop it, "+
				"move its files off the volume and run: %s (docs/operating.md#replace-a-node)",
				datadir.NameOf(id), (c.SnapshotShort+1<<20-1)>>20, shell.Command("tercet cluster replace %s", datadir.NameOf(id))))
		}
	}
	return strings.Join(hints, "; ")
}

// pinning names a transfer for which this node keeps files, or is empty.
func (n *Node) pinning() string {
	for p := range n.replica.Pins().All {
		if !p.Released() {
			return p.Name
		}
	}
	return ""
}

// pinnedDiskHint names a full disk on which a purge would free nothing. It is empty if there is none.
func (n *Node) pinnedDiskHint() string {
	for _, id := range n.replica.Storing() {
		if c, at := n.directory.Get(id); c.Pinning != "" && c.DiskFull() && n.now().Sub(at) < diskStatusAgeMax {
			return fmt.Sprintf("disk full on %s, so publishes are refused; the %s keeps deleted data there: "+
				"wait for it, stop its receiver, or grow the volume", datadir.NameOf(id), c.Pinning)
		}
	}
	return ""
}

// serveVerify answers a request with the subject replica.VerifySubject.
func (n *Node) serveVerify(request []byte) ([]byte, error) {
	if !n.running() {
		return nil, ErrClosed
	}
	if found := divergences(n.Status().Nodes); len(found) > 0 {
		return nil, errors.New(found[0])
	}
	return n.replica.ServeVerify(request)
}
