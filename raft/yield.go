package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/insync"
)

// Under a load that saturates the volumes, a backup or scrub makes its node the one that all publishes wait for, and the
// other nodes' syncs become quick. That looks like a slow disk. So such reads pause while the node is a suspect, and only
// a disk that stays slow without them leaves the in-sync set.

// yieldMax exceeds the time that a suspect takes to be judged. After it the reads go on, since the leader may disagree: it
// can have a larger margin, or lack a report.
const yieldMax = 6 * time.Second

// noteSuspicion records whether this node's status makes it a suspect whose zone could leave the in-sync set.
func (n *Node) noteSuspicion(mine directory.Status) {
	set, voters := n.replica.InSync(), n.replica.Voters()
	suspect := mine.Syncs != nil && set != nil && len(voters) >= 3 && len(set.Nodes) == len(voters)
	for _, id := range voters {
		if other, _ := n.directory.Get(id); suspect && id != n.id {
			suspect = other.Syncs != nil && insync.FarSlower(mine.Syncs.Median, other.Syncs.Median, n.cfg.SlowDiskMargin)
		}
	}
	if suspect && n.replica.SlowZone().Node == "" {
		n.latency.suspectSince.CompareAndSwap(nil, new(time.Now()))
	} else {
		n.latency.suspectSince.Store(nil)
	}
}

// yields reports whether this node has recently become a suspect.
func (n *Node) yields() bool {
	since := n.latency.suspectSince.Load()
	return since != nil && time.Since(*since) < yieldMax
}

// yieldDisk delays a background read while this node is a new suspect.
func (n *Node) yieldDisk(ctx context.Context) {
	for n.yields() {
		if !syncutil.Sleep(ctx, exchangeEvery/5) {
			return
		}
	}
}
