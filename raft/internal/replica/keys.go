package replica

import (
	"context"
	"time"

	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
)

// ReadKeys implements keyread.Replica.
func (r *Replica) ReadKeys(ctx context.Context, run *keyread.Run) int {
	store := r.Engine
	switch leader := r.LeaderNow(); {
	case run.Stale:
		return store.ReadKeys(run, r.Clock.Cluster()+r.date.uncounted())
	case leader == r.cfg.ID:
		if r.awaitReadIndex(ctx) != nil {
			return 0
		}
	case leader != "" && r.following.awaitReadIndex(ctx):
		return store.ReadKeys(run, r.following.now.Load())
	default:
		return 0
	}
	return store.ReadKeys(run, r.Clock.Cluster())
}

// LargeTopics implements keyread.Replica.
func (r *Replica) LargeTopics() proto.LargeTopics { return r.Engine.LargeTopics() }

// A follower that has learned nothing asks again after a pause, which doubles between these bounds.
const followPauseMin, followPauseMax = 250 * time.Microsecond, 16 * time.Millisecond

// FollowCommits implements keyread.Replica. The library's leader announces a commit only with its
// next entry or after its CommitTimeout, so the follower keeps a long poll open.
func (r *Replica) FollowCommits(ctx context.Context) {
	for pause := followPauseMin; ctx.Err() == nil; {
		applied := r.appliedIndex.Load()
		poll, cancel := context.WithTimeout(ctx, readTimeout)
		index, _, err := r.following.askCommit(poll, max(applied, 1))
		progress := err == nil && index > applied && r.WaitApplied(poll, index) == nil
		cancel()
		if progress {
			pause = followPauseMin
			continue
		}
		select {
		case <-time.After(pause):
			pause = min(2*pause, followPauseMax)
		case <-ctx.Done():
		case <-r.tasks.Done():
			return
		}
	}
}

// Reported implements keyread.Replica.
func (r *Replica) Reported(index uint64) bool { return r.appliedIndex.Load() >= index }

// reportMax bounds the wait of AwaitReported.
const reportMax = time.Second

// AwaitReported implements keyread.Replica.
func (r *Replica) AwaitReported(index uint64) bool {
	f := &r.following
	if !r.Reported(f.overdue.Load()) {
		return r.Reported(index)
	}
	timeout := time.After(reportMax)
	for changed := r.appliedSignal.next(); !r.Reported(index); changed = r.appliedSignal.next() {
		select {
		case <-changed:
		case <-timeout:
			f.overdue.Store(index)
			return false
		}
	}
	return true
}

// KeepAnswers sets proto.Effects.KeepAnswer. It must be called before Start.
func (r *Replica) KeepAnswers(keep func(origin.Command) func(proto.Result)) {
	r.machine.fx.KeepAnswer = keep
}
