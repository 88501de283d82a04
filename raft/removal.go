package raft

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// Raft does not tell a node that its removal has committed, and tells it nothing if it was down. A node without a leader therefore
// asks the others for their applied configuration. It was removed if a configuration omits it and is later than one that lists it.
// Both are committed, so neither a lagging member nor the old configurations that a joining node replays can stop it by mistake.

// removalCheckEvery is how often a node checks for its removal. It asks the others only after two checks without a leader, to skip
// ordinary elections.
const removalCheckEvery = time.Second

// membership says whether an applied configuration lists a node.
type membership struct {
	// Index is the configuration's log index.
	Index  uint64 `json:"index"`
	Listed bool   `json:"listed"`
}

func (n *Node) appliedMembership(id proto.NodeID) membership {
	encoded, index := n.replica.Engine.Configuration()
	if len(encoded) == 0 {
		return membership{}
	}
	return membership{index, slices.ContainsFunc(hraft.DecodeConfiguration(encoded).Servers, func(s hraft.Server) bool { return proto.NodeID(s.ID) == id })}
}

// provesRemoval records whether a configuration lists this node, and reports whether it proves that the node was removed.
func (n *Node) provesRemoval(m membership) bool {
	if m.Listed {
		n.listedAt = max(n.listedAt, m.Index)
	}
	return !m.Listed && n.listedAt != 0 && m.Index > n.listedAt
}

// watchRemoval stops the node when it has been removed from the cluster.
func (n *Node) watchRemoval() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	n.tasks.Go(func() { <-n.tasks.Done(); cancel() })
	for leaderless := 0; ; {
		applied := n.provesRemoval(n.appliedMembership(n.id))
		leaderless++
		if n.replica.RaftLeader() != "" {
			leaderless = 0
		}
		if leaderless > 1 && (applied || n.othersReportRemoval(ctx)) {
			if err := smallfile.Write(n.dir.FS, n.dir.Join(datadir.RemovedName), nil); err != nil {
				n.log.Warn("cannot record the removal", "error", err)
			}
			n.fatal(n.removedError())
			return
		}
		if n.tasks.Sleep(ctx, removalCheckEvery) != nil {
			return
		}
	}
}

// othersReportRemoval asks every known address whether this node was removed.
func (n *Node) othersReportRemoval(ctx context.Context) bool {
	addrs := slices.Clone(n.cfg.Join)
	for _, p := range n.cfg.Peers {
		addrs = append(addrs, p.Addr)
	}
	addrs = slices.AppendSeq(addrs, maps.Values(n.mesh.Peers()))
	slices.Sort(addrs)
	for _, addr := range slices.Compact(addrs) {
		if addr == n.cfg.PeerAddr {
			continue
		}
		a, err := n.ask(ctx, addr, introduction{Want: "membership"})
		if err == nil && a.Cluster != "" && a.Cluster == n.mesh.Cluster() && n.provesRemoval(a.Applied) {
			return true
		}
	}
	return false
}

func (n *Node) checkNotRemoved() error {
	_, err := smallfile.Read(n.dir.FS, n.dir.Join(datadir.RemovedName))
	switch {
	case err == nil:
		return n.removedError()
	case errors.Is(err, disk.ErrNotExist):
		return nil
	}
	return err
}

// removedError names both remedies, because only the operator knows whether a successor still exists.
// A volume that is rolled back to before a replacement has overwritten the successor's data.
func (n *Node) removedError() error {
	return &StartError{Kind: ErrRefused, Message: fmt.Sprintf("%s was removed from the cluster", n.cfg.Name),
		Remedy: fmt.Sprintf("to bring it back, run: %s, or, if another %s has taken its place and is gone for good: %s; "+
			"then move %s aside and start this node with --join", shell.Command("tercet cluster add %s --server URL", n.cfg.Name),
			n.cfg.Name, shell.Command("tercet cluster replace %s --server URL", n.cfg.Name), n.cfg.Dir)}
}
