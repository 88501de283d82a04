package replica

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/catchup"
	"tercet.dev/tercet/raft/internal/insync"
)

const (
	// keepLogBytes is how much of the log is kept below the checkpoint even if no member is known to need it.
	keepLogBytes = 128 << 20
	// keepLogBytesFull replaces it while the disk's free space is below its reserve.
	keepLogBytesFull = 32 << 20
)

// truncateLog truncates the log below a checkpoint. It keeps what followers may need, and what Raft has yet to deliver: after a start, Raft
// resumes from the last checkpoint even though the engine has replayed more. It also keeps the checkpoint's last entry. Raft needs its
// term to send the next entry, and would otherwise resend the same snapshot for ever.
func (r *Replica) truncateLog(index uint64) error {
	pause.Point("checkpoint: truncate log")
	r.liveBytes.Store(int64(r.Engine.DiskUsage(0).Live))
	first := r.Log.Shard.First()
	cut := min(index-1, r.keptBelow(), r.Raft.AppliedIndex())
	if first == 0 || cut < first {
		return nil
	}
	return r.Log.DeleteRange(first, cut)
}

// keptBelow returns the highest index that can be truncated without harming followers. It keeps about keepLogBytes, and
// within the limits of package catchup also what the members lack and what follows a snapshot in transit.
func (r *Replica) keptBelow() uint64 {
	space, _ := r.cfg.WAL.Space() // an error is treated like a full disk
	keep := int64(keepLogBytes)
	if space.Low() {
		keep = keepLogBytesFull
	}
	if r.cfg.Test.KeepLogBytes != 0 {
		keep = r.cfg.Test.KeepLogBytes
	}
	end, last := r.cfg.WAL.Written(), r.Log.Last()
	limits := catchup.Limits{First: r.Log.Shard.First(), Last: last, Entries: r.cfg.LogEntriesMax,
		Bytes: func(after uint64) int64 { return r.meter.between(after, last, end) }, Room: space.Free - space.Reserve,
		Live: r.liveBytes.Load()}
	below := r.meter.indexBehind(keep, end)
	// The receiver reports its snapshot only once that has begun, and never if it runs an earlier release.
	if floor, ok := r.snaps.floor(); ok && floor <= below {
		if limits.Allow(floor) || limits.Bytes(floor) < 2*keep {
			below = floor - 1
		} else {
			r.warnRetain.Do(func() { r.log.Warn("the log since the snapshot being sent is too large to keep", "from", floor) })
		}
	}
	r.observeMembers()
	if oldest, ok := r.members.Oldest(time.Now(), limits); ok && !r.cfg.Test.ShortLog {
		// A member applies entries before it has synced them, so after a crash its log can end before its position.
		below = min(below, oldest-1, r.meter.indexBehind(limits.Bytes(oldest)+keep, end))
	}
	r.keepsMore.Store(limits.Bytes(below) > 2*keep)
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

// observeMembers passes the other members' last status messages to the tracker, and returns them.
func (r *Replica) observeMembers() (members []catchup.Member) {
	set := r.InSync()
	for _, s := range r.Configuration().Servers {
		if id := proto.NodeID(s.ID); id != r.cfg.ID {
			c, at := r.cfg.Directory.Get(id)
			members = append(members, catchup.Member{ID: id, At: at, Applied: c.Applied, Install: c.Install,
				InSync: set != nil && slices.Contains(set.Nodes, id)})
		}
	}
	r.members.Observe(time.Now(), r.Log.Shard.First(), members)
	return members
}

// Installing returns the snapshot that this node is installing.
func (r *Replica) Installing() catchup.Install {
	if install := r.snaps.installing.Load(); install != nil {
		return *install
	}
	return catchup.Install{}
}

// CatchUps returns the progress of each member that is not in the in-sync set, if this replica leads. It is zero for
// one that is close to the head of the log, or has not reported.
func (r *Replica) CatchUps() map[proto.NodeID]progress.CatchUp {
	members := r.observeMembers()
	if r.openTerm.Load() == 0 {
		return nil
	}
	all := make(map[proto.NodeID]progress.CatchUp)
	last, end := r.Log.Last(), r.cfg.WAL.Written()
	for _, m := range members {
		stored := max(m.Applied, r.Match(m.ID))
		behind := r.meter.between(stored, last, end)
		switch {
		case m.InSync:
		case m.Install.Index != 0:
			all[m.ID] = m.Install.CatchUp
		case m.At.IsZero() || behind <= insync.ReturnBytesMax:
			all[m.ID] = progress.CatchUp{}
		case stored+1 < r.Log.Shard.First():
			all[m.ID] = progress.CatchUp{Step: progress.Copy}
		default:
			total := max(behind, r.meter.between(r.members.ReplayFrom(m.ID), last, end))
			all[m.ID] = progress.CatchUp{Step: progress.Replay, Done: total - behind, Total: total}
		}
	}
	return all
}
