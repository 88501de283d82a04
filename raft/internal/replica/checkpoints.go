package replica

import (
	"fmt"
	"time"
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
func (r *Replica) checkpoints() {
	t := time.NewTicker(checkpointLook)
	defer t.Stop()
	last := time.Now()
	for {
		select {
		case <-r.tasks.Done():
			return
		case <-t.C:
		}
		applied, _ := r.Engine.Applied()
		due := time.Now().Sub(last) >= checkpointEvery && applied > r.Engine.Durable().Index
		if !due && !r.Engine.NeedsCheckpoint() {
			continue
		}
		start := time.Now()
		m, err := r.Engine.Checkpoint()
		if err != nil {
			r.cfg.Fatal(fmt.Errorf("checkpoint: %w", err))
			return
		}
		last = time.Now()
		r.cfg.Metrics.Checkpoint.Observe(last.Sub(start).Seconds())
		if err := r.cutLog(m.Index); err != nil {
			r.cfg.Fatal(fmt.Errorf("cutting the log: %w", err))
			return
		}
	}
}

// cutLog drops the log below a checkpoint, except for what others may still need, and what raft has yet to hand over: after
// a start it begins with the last checkpoint, though the engine has replayed more. The checkpoint's own last entry stays: raft names
// its term with the one after it, and without it would send the same snapshot again and again to who has all up to there.
func (r *Replica) cutLog(index uint64) error {
	first := r.Log.Shard.First()
	cut := min(index-1, r.keptBelow(), r.Raft.AppliedIndex())
	if first == 0 || cut < first {
		return nil
	}
	return r.Log.DeleteRange(first, cut)
}

// keptBelow returns the highest index that may be cut as far as the others are concerned: about keepLogBytes
// stay, and everything from a snapshot on that is on its way, up to a quarter of the free space. The snapshot's own last
// entry is part of that: raft names its term to the follower with the first entry after it.
func (r *Replica) keptBelow() uint64 {
	keep := int64(keepLogBytes)
	if r.cfg.Test.KeepLogBytes != 0 {
		keep = r.cfg.Test.KeepLogBytes
	}
	end := r.cfg.WAL.Written()
	below := r.meter.indexBehind(keep, end)
	if floor, ok := r.snaps.floor(); ok && floor <= below {
		// The meter knows how far back an entry lies only up to some point; beyond it the log as a whole has to do.
		space, _ := r.cfg.WAL.Space() // without it, as on a full disk
		if r.meter.between(floor, below, end) < keep || r.cfg.WAL.Stats().Bytes < space.Free/4 {
			return floor - 1
		}
		r.warnRetain.Do(func() { r.log.Warn("the log since the snapshot being sent is too large to keep", "from", floor) })
	}
	return below
}

// retainFrom is the lowest index that a prefix deletion must leave in the log.
func (r *Replica) retainFrom() uint64 {
	if r.snaps == nil {
		return 0
	}
	return r.keptBelow() + 1
}
