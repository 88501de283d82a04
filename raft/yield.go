package raft

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/insync"
)

// Reads that fill a volume make its node the one that all publishes wait for, and the other nodes' syncs become quick. That
// looks like a slow disk. So a suspect pauses its backups and scrubs, and limits the reads of its consumers and snapshots
// (engine.Engine.LimitReads). Only a disk that stays slow then leaves the in-sync set.

const (
	// yieldMax exceeds the time that a suspect takes to be judged. After it backups and scrubs go on, since the leader may
	// disagree: it can have a larger margin, or lack a report.
	yieldMax = 6 * time.Second
	// limitFor is how long reads stay limited after the last suspicion. The limit itself ends the suspicion, and each
	// time that it is lifted too early, publishes are slow for a second or two.
	limitFor = time.Minute
)

// noteSuspicion records whether this node's status makes it a suspect whose zone could leave the in-sync set.
func (n *Node) noteSuspicion(mine directory.Status) {
	set, voters := n.replica.InSync(), n.replica.Voters()
	suspect := mine.Syncs != nil && set != nil && len(voters) >= 3 && len(set.Nodes) == len(voters)
	for _, id := range voters {
		if other, _ := n.directory.Get(id); suspect && id != n.id {
			suspect = other.Syncs != nil && insync.FarSlower(mine.Syncs.Median, other.Syncs.Median, n.cfg.SlowDiskMargin)
		}
	}
	now, slow := time.Now(), n.replica.SlowZone().Node
	if suspect && slow == "" {
		n.latency.suspectSince.CompareAndSwap(nil, &now)
		n.latency.limitUntil = now.Add(limitFor)
	} else {
		n.latency.suspectSince.Store(nil)
	}
	// On a disk that is slow anyway, one read at a time would only starve the consumers.
	n.replica.Engine.LimitReads(now.Before(n.latency.limitUntil) && slow != n.id)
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
