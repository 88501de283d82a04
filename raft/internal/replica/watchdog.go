package replica

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/tasks"
)

const (
	// watchEvery is the time between two samples. The watchdog measures time by counting them, so a pause of the process is no delay.
	watchEvery = 250 * time.Millisecond
	// stuckAfter is how long one step of a leader's loop may take, plus stuckSyncs fsyncs. Applying an entry may take twice that.
	stuckAfter = 4 * time.Second
	stuckSyncs = 4
)

// watchdog finds a leader's loop that does not finish a step. See "A stuck leader" in raft/DESIGN.md.
type watchdog struct {
	raft, leadership, tick, apply tasks.Loop
	// applying is the index of the entry that the apply loop is working on.
	applying atomic.Uint64

	watched []watchedLoop
	// stuck is the loop that is stuck, until it finishes its step.
	stuck atomic.Pointer[watchedLoop]
}

type watchedLoop struct {
	name string
	loop *tasks.Loop
	// step was running at the last sample, and has been unexplained for overdue.
	step    uint64
	overdue time.Duration
}

// watchSample holds what can explain a long step.
type watchSample struct {
	leading bool
	// syncing is set while the log waits for the disk. syncTime is the duration of recent fsyncs.
	syncing  bool
	syncTime time.Duration
	// overtaken is set if another voter has applied the entry that this node is working on.
	overtaken bool
	// storing is set if the store has made progress since the last sample.
	storing bool
}

func (w *watchdog) init(batcher *tasks.Loop) {
	w.watched = []watchedLoop{{name: "apply loop", loop: &w.apply}, {name: "Raft loop", loop: &w.raft},
		{name: "leadership loop", loop: &w.leadership}, {name: "batcher", loop: batcher}, {name: "timer loop", loop: &w.tick}}
}

// observe updates stuck. It is called every watchEvery.
func (w *watchdog) observe(s watchSample) {
	for i := range w.watched {
		l, limit := &w.watched[i], stuckAfter+stuckSyncs*s.syncTime
		switch step := l.loop.Step(); {
		case step == 0 || step != l.step:
			l.step, l.overdue = step, 0
			w.stuck.CompareAndSwap(l, nil)
		case s.storing && l.loop != &w.raft: // the others can wait for a checkpoint, a compaction or an index
			l.overdue = min(l.overdue, 0)
		case !s.leading || s.syncing:
		case l.loop == &w.apply && s.overtaken:
			l.overdue += watchEvery / 2
		case l.loop == &w.apply:
			l.overdue -= watchEvery / 2 // a large entry may take twice as long here as on a follower
		case w.apply.Step() == 0: // otherwise the loop may be waiting for the engine's lock
			l.overdue += watchEvery
		}
		if l.overdue >= limit {
			w.stuck.CompareAndSwap(nil, l)
		}
	}
}

// Stuck names the loop that got stuck while this replica was leading, or is "" if none is stuck.
func (r *Replica) Stuck() string {
	if l := r.watchdog.stuck.Load(); l != nil {
		return l.name
	}
	return ""
}

// sendsHeartbeats also covers a Raft loop that has changed its role, and has not yet stopped its replication.
func (r *Replica) sendsHeartbeats() bool {
	return r.Raft.State() == hraft.Leader || r.openTerm.Load() != 0
}

// watchLoops runs the watchdog. It neither logs nor takes the engine's lock, since either may be the cause.
func (r *Replica) watchLoops() {
	var progress uint64
	for r.tasks.Sleep(context.Background(), watchEvery) == nil {
		_, waited := r.synced.Unsynced()
		overtaken := slices.ContainsFunc(r.Voters(), func(id proto.NodeID) bool {
			status, _ := r.cfg.Directory.Get(id)
			return id != r.cfg.ID && status.Applied >= r.watchdog.applying.Load()
		})
		before, earlier := r.Stuck(), progress
		progress = r.Engine.Progress()
		r.watchdog.observe(watchSample{leading: r.sendsHeartbeats(), syncing: waited > 0, syncTime: r.synced.syncDuration(), overtaken: overtaken,
			storing: progress != earlier})
		if loop := r.Stuck(); loop != "" && before == "" {
			r.tasks.Go(func() { r.log.Error("a loop is stuck: no longer serving as leader", "loop", loop) })
		}
	}
}

// pingRaft makes the library's main loop visible to the watchdog. That loop refuses an empty bootstrap in every role, without a side effect.
func (r *Replica) pingRaft() {
	for r.tasks.Sleep(context.Background(), watchEvery) == nil {
		if r.sendsHeartbeats() {
			r.watchdog.raft.Begin()
			_ = r.Raft.BootstrapCluster(hraft.Configuration{}).Error()
			r.watchdog.raft.End()
		}
	}
}

// watchedLog is the transport's view of the WAL. It reports a stuck loop as a stall, so that the node neither leads nor campaigns (G7).
type watchedLog struct {
	*syncedLog
	watchdog *watchdog
}

// Unsynced implements transport.WAL.
func (l watchedLog) Unsynced() (bytes int64, stalled time.Duration) {
	bytes, stalled = l.syncedLog.Unsynced()
	if l.watchdog.stuck.Load() != nil {
		stalled += 2 * limits.StallMax
	}
	return bytes, stalled
}
