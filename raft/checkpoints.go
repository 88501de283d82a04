package raft

import (
	"fmt"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft/internal/datadir"
)

const (
	// checkpointEvery is the longest time between two checkpoints of a state that changes.
	checkpointEvery = 30 * time.Second
	// checkpointLook is how often the loop looks.
	checkpointLook = 250 * time.Millisecond
	// keepLogBytes is how much of the log below the checkpoint stays for followers that lag: catching up from
	// the log is cheaper than a snapshot, for them and for the leader.
	keepLogBytes = 128 << 20
)

// checkpoints makes the engine's state durable now and then, and cuts the log below it.
func (n *Node) checkpoints() {
	t := time.NewTicker(checkpointLook)
	defer t.Stop()
	last := n.now()
	for {
		select {
		case <-n.tasks.Done():
			return
		case <-t.C:
		}
		n.saveDirectory()
		applied, _ := n.eng.Applied()
		due := n.now().Sub(last) >= checkpointEvery && applied > n.eng.Durable().Index
		if !due && !n.eng.NeedsCheckpoint() {
			continue
		}
		start := n.now()
		m, err := n.eng.Checkpoint()
		if err != nil {
			n.fatal(fmt.Errorf("checkpoint: %w", err))
			return
		}
		last = n.now()
		n.metrics.checkpoint.Observe(last.Sub(start).Seconds())
		if err := n.cutLog(m.Index); err != nil {
			n.fatal(fmt.Errorf("cutting the log: %w", err))
			return
		}
	}
}

// saveDirectory writes what is known of the others, if that has changed. It happens here because it may wait for the
// disk.
func (n *Node) saveDirectory() {
	if err := n.directory.Save(func(id engine.NodeID, heard bool) bool {
		_, member := n.memberID(datadir.NameOf(id))
		return member || heard
	}); err != nil {
		n.logEvery("members", "cannot write "+datadir.MembersName, "error", err)
	}
}

// cutLog drops the log below a checkpoint, except for what others may still need, and what raft has yet to hand over: after
// a start it begins with the last checkpoint, though the engine has replayed more. The checkpoint's own last entry stays: raft names
// its term with the one after it, and without it would send the same snapshot again and again to who has all up to there.
func (n *Node) cutLog(index uint64) error {
	first := n.logs.shard.First()
	cut := min(index-1, n.keptBelow(), n.raft.AppliedIndex())
	if first == 0 || cut < first {
		return nil
	}
	return n.logs.DeleteRange(first, cut)
}

// keptBelow returns the highest index that may be cut as far as the others are concerned: about keepLogBytes
// stay, and everything from a snapshot on that is on its way, up to a quarter of the free space. The snapshot's own last
// entry is part of that: raft names its term to the follower with the first entry after it.
func (n *Node) keptBelow() uint64 {
	keep := int64(keepLogBytes)
	if n.cfg.test.keepLogBytes != 0 {
		keep = n.cfg.test.keepLogBytes
	}
	end := n.wal.Written()
	below := n.meter.indexBehind(keep, end)
	if floor, ok := n.snaps.floor(); ok && floor <= below {
		// The meter knows how far back an entry lies only up to some point; beyond it the log as a whole has to do.
		free, _ := n.space()
		if n.meter.between(floor, below, end) < keep || n.wal.Stats().Bytes < free/4 {
			return floor - 1
		}
		n.logEvery("retain", "the log since the snapshot being sent is too large to keep", "from", floor)
	}
	return below
}

// retainFrom is the lowest index that a prefix deletion must leave in the log.
func (n *Node) retainFrom() uint64 {
	if n.snaps == nil {
		return 0
	}
	return n.keptBelow() + 1
}
