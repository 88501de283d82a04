package replica

import (
	"fmt"
	"time"
)

const (
	// checkpointEvery is the longest time between two checkpoints of a state that changes.
	checkpointEvery = 30 * time.Second
	// checkpointPoll is how often the replica checks whether a checkpoint is due.
	checkpointPoll = 250 * time.Millisecond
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
		if reclaim.due(r, applied) || due || r.Engine.NeedsCheckpoint() {
			start := time.Now()
			if _, err := r.Engine.Checkpoint(); err != nil {
				r.cfg.Fatal(fmt.Errorf("checkpoint: %w", err))
				return
			}
			last = time.Now()
			r.cfg.Metrics.Checkpoint.Observe(last.Sub(start).Seconds())
		} else if !r.keepsMore.Load() { // the log that is kept for a member gives way as soon as the disk needs the room
			continue
		}
		if err := r.truncateLog(r.Engine.Durable().Index); err != nil {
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
	if space, err := r.cfg.WAL.Space(); err == nil {
		r.Engine.SetDiskReserve(space.Reserve)
	}
	if r.Engine.NeedsReclaim(r.Clock.Now().Cluster) {
		c.waiting, c.index = true, applied
		r.cfg.Tick()
	}
	return false
}
