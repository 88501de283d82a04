package replica

import (
	"fmt"
	"time"

	"tercet.dev/tercet/internal/sys/pause"
)

const (
	// checkpointEvery is the longest time between two checkpoints of a state that changes.
	checkpointEvery = 30 * time.Second
	// checkpointPoll is how often the replica checks whether a checkpoint is due.
	checkpointPoll = 250 * time.Millisecond
	// keepLogBytes is how much of the log is kept below the checkpoint for lagging followers. Catching up from the log is cheaper than a
	// snapshot, for both sides.
	keepLogBytes = 128 << 20
	// keepLogBytesFull is how much of the log is kept below the checkpoint while the disk's free space is below its reserve.
	keepLogBytesFull = 32 << 20
	// reclaimPoll is how often the replica checks whether a checkpoint would free disk space.
	reclaimPoll = time.Second
)

// checkpoints periodically checkpoints the engine and truncates the log below the checkpoint.
func (r *Replica) checkpoints() {
	t := time.NewTicker(checkpointPoll)
	defer t.Stop()
	last := time.Now()
	var reclaim reclaimer
	for {
		select {
		case <-r.tasks.Done():
			return
		case <-t.C:
		}
		for p := range r.Pins().All {
			if p.Expire(time.Now(), r.lowDisk()) {
				r.log.Warn("released the files of a transfer that makes no progress", "transfer", p.Name)
			}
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
		if err := r.truncateLog(m.Index); err != nil {
			r.cfg.Fatal(fmt.Errorf("truncating the log: %w", err))
			return
		}
	}
}

// lowDisk reports whether space must be freed. That begins a little above the disk reserve, which may
// avoid rejecting publishes at all.
func (r *Replica) lowDisk() bool {
	space, err := r.cfg.WAL.Space()
	return err == nil && space.Free < space.Reserve+space.Reserve/4
}

// reclaimer triggers checkpoints that free disk space, even while nothing is published.
type reclaimer struct {
	looked time.Time
	// waiting is set after an empty command (Tick) was proposed so that messages expire, until the applied index has moved past index.
	waiting bool
	index   uint64
}

// due reports whether a checkpoint should be made now to free disk space. The engine expires messages only when it applies an entry, so due
// first proposes an empty one (Tick).
func (c *reclaimer) due(r *Replica, applied uint64) bool {
	if c.waiting {
		c.waiting = applied == c.index
		return !c.waiting
	}
	if time.Since(c.looked) < reclaimPoll {
		return false
	}
	c.looked = time.Now()
	r.Engine.SetDiskPressure(r.lowDisk())
	if r.Engine.NeedsReclaim(r.Clock.Now().Cluster) {
		c.waiting, c.index = true, applied
		r.cfg.Tick()
	}
	return false
}

// truncateLog truncates the log below a checkpoint. It keeps what followers may need, and what Raft has yet to deliver: after a start, Raft
// resumes from the last checkpoint even though the engine has replayed more. It also keeps the checkpoint's last entry. Raft needs its
// term to send the next entry, and would otherwise resend the same snapshot for ever.
func (r *Replica) truncateLog(index uint64) error {
	pause.Point("checkpoint: truncate log")
	first := r.Log.Shard.First()
	cut := min(index-1, r.keptBelow(), r.Raft.AppliedIndex())
	if first == 0 || cut < first {
		return nil
	}
	return r.Log.DeleteRange(first, cut)
}

// keptBelow returns the highest index that can be truncated without harming followers. It keeps about keepLogBytes, plus everything
// from a snapshot in transit, up to a quarter of the free space. That includes the snapshot's last entry, whose term Raft needs to
// send the next one.
func (r *Replica) keptBelow() uint64 {
	space, _ := r.cfg.WAL.Space() // an error is treated like a full disk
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
		// Keep the log entries after a snapshot that is being sent, if they take little extra space. Their size can be estimated only for
		// recent entries, so also keep them if the whole log is smaller than a quarter of the free space.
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
	return max(r.keptBelow(), r.discarded.Load()) + 1
}

// DiscardLogBefore makes a checkpoint and truncates the log below an applied index, even if followers then need a snapshot.
func (r *Replica) DiscardLogBefore(index uint64) error {
	if _, err := r.Engine.Checkpoint(); err != nil {
		return err
	}
	r.discarded.Store(index - 1)
	if first := r.Log.Shard.First(); first != 0 && first < index {
		return r.Log.DeleteRange(first, index-1)
	}
	return nil
}
