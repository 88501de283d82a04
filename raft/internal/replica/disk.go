package replica

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/internal/proposal"
)

// refuseOnFullDisk returns an error if a full disk forbids a command that adds data. While free space is below the disk reserve, only
// commands that consume data may write, since they free space. When the reserve itself is nearly used up, they may move elements between
// keys but not add any. A topic that its dead letters crowd is refused earlier.
func (r *Replica) refuseOnFullDisk(w proposal.Workload) *errs.Error {
	if err := r.refuseCrowded(w); err != nil {
		return err
	}
	disks := r.cfg.Directory.Disks()
	if disks.Full == "" || disks.Spared == r.cfg.ID && !r.shortHandOverTried.Load() {
		return nil
	}
	if w != nil {
		if consumes, grows := w.Consumes(); consumes && !(grows && disks.Exhausted) {
			return nil
		}
	}
	return diskFull("the disk of node %s has reached its reserve", disks.Full)
}

func (r *Replica) refuseCrowded(w proposal.Workload) *errs.Error {
	crowded := r.crowded.Load()
	if w == nil || crowded == nil || len(*crowded) == 0 {
		return nil
	}
	for _, topic := range w.Appended() {
		if c, ok := (*crowded)[topic]; ok {
			return diskFull("topic %q takes no publishes, because its dead letters take %d MiB, more than the disks have left: "+
				"repair the consumer of group %q and run %s, or drop them", topic, c.Bytes>>20+1, c.Group,
				shell.Code("tercet parked redrive %s %s --all", topic, c.Group))
		}
	}
	return nil
}

// Paused reports whether this node's disk has no room for further entries.
func (r *Replica) Paused() bool {
	floor := r.cfg.Directory.Disks().Floor
	if floor == 0 {
		return false
	}
	s, err := r.cfg.WAL.Space()
	return err == nil && s.Free < floor
}

// ReviewDeadLetters finds the topics whose delivered dead letters take more than the room that the disks have left.
func (r *Replica) ReviewDeadLetters(room uint64) {
	r.crowded.Store(new(r.Engine.ReviewDeadLetters(room)))
}

func diskFull(format string, args ...any) *errs.Error {
	e := errs.New(errs.DiskFull, format, args...)
	e.RetryAfter = 5 * time.Second
	return e
}

// shortHandOverEvery is how often a leader that is short of space tries to hand over. It takes publishes into its reserve
// until the first attempt has ended, and refuses them if it still leads after that.
const shortHandOverEvery = 5 * time.Second

// handOverIfShort transfers the leadership if this node should leave the in-sync set for lack of space.
func (r *Replica) handOverIfShort(now time.Time) {
	if r.cfg.Directory.Disks().Spared != r.cfg.ID {
		r.shortHandOverAt = time.Time{}
		r.shortHandOverTried.Store(false)
		return
	}
	if now.Sub(r.shortHandOverAt) < shortHandOverEvery {
		return
	}
	r.shortHandOverAt = now
	r.log.Warn("this node is short of disk space: transferring leadership")
	r.tasks.Go(func() {
		if err := r.Transfer(context.Background(), ""); err != nil {
			r.log.Warn("this node is short of disk space and still leads: publishes are refused", "error", err)
		}
		r.shortHandOverTried.Store(true)
	})
}
