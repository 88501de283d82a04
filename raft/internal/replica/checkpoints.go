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
	// keepLogBytesFull replaces it while the disk is below its reserve.
	keepLogBytesFull = 32 << 20
	// reclaimLook is how often the loop asks whether a checkpoint would free disk space.
	reclaimLook = time.Second
)

// checkpoints makes the engine's state durable now and then, and cuts the log below it.
func (r *Replica) checkpoints() {
	t := time.NewTicker(checkpointLook)
	defer t.Stop()
	last := time.Now()
	var reclaim reclaimer
	for {
		select {
		case <-r.tasks.Done():
			return
		case <-t.C:
		}
		applied, _ := r.Engine.Applied()
		due := time.Since(last) >= checkpointEvery && applied > r.Engine.Durable().Index
		if !reclaim.due(r, applied) && !due && !r.Engine.NeedsCheckpoint() {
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

// reclaimer starts checkpoints that free disk space, also while nothing is published.
type reclaimer struct {
	looked time.Time
	// waiting is set from proposing a tick until an entry after index has been applied.
	waiting bool
	index   uint64
}

// due reports whether to make a checkpoint now. Messages expire for the engine only with an entry, so it first proposes a tick.
func (c *reclaimer) due(r *Replica, applied uint64) bool {
	if c.waiting {
		c.waiting = applied == c.index
		return !c.waiting
	}
	if time.Since(c.looked) < reclaimLook {
		return false
	}
	c.looked = time.Now()
	// Reclaiming hard a little above the reserve may avoid refusing publishes at all.
	space, err := r.cfg.WAL.Space()
	r.Engine.SetDiskPressure(err == nil && space.Free < space.Reserve+space.Reserve/4)
	if r.Engine.NeedsReclaim(r.Clock.Now().Cluster) {
		c.waiting, c.index = true, applied
		r.cfg.Tick()
	}
	return false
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
	space, _ := r.cfg.WAL.Space() // without it, as on a full disk
	keep := int64(keepLogBytes)
	if space.Low() {
		keep = keepLogBytesFull
	}
	if r.cfg.Test.KeepLogBytes != 0 {
		keep = r.cfg.Test.KeepLogBytes
	}
	end := r.cfg.WAL.Written()
	below := r.meter.indexBehind(keep, end)
	if floor, ok := r.snaps.floor(); ok && floor <= below {
		// The meter knows how far back an entry lies only up to some point; beyond it the log as a whole has to do.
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
