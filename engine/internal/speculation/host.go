package speculation

import (
	"math"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// Host starts speculations (runs of scripts on private state) on a shard, and tells the open one what later log entries change.
type Host struct {
	Sh    *shard.Shard
	open  atomic.Pointer[Speculation]
	spare atomic.Pointer[scratch]
	// pops is used only by the open speculation.
	pops popCounts
}

// Speculate starts a speculation at now, or at the last entry's time if that is later. Its writes are replicated as
// commands. The caller must close it.
func (h *Host) Speculate(now proto.Stamp) *Speculation { return h.begin(now, new(level3)) }

func (h *Host) begin(now proto.Stamp, format commitFormat) *Speculation {
	sh := h.Sh
	s := &Speculation{sh: sh, host: h, format: format, closed: make(chan struct{}), streamState: speculatedStreams{names: map[string]bool{}}}
	s.effects.Writes = (*writeBuffers.Get().(*[]byte))[:0]
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	s.scratch = h.takeScratch()
	s.keys = s.scratch.keys
	s.now = proto.Stamp{Cluster: max(now.Cluster, sh.Store.Stamp.Cluster), Wall: max(now.Wall, sh.Store.Stamp.Wall)}
	s.overlay = kv.Keyspace{Streams: (*forkStreams)(s), Now: sh.Store.KeyTime(s.now.Cluster), Wall: sh.Store.KeyWall(s.now), Version: math.MaxInt64,
		OnRead: s.read, OnChange: s.changed, Level: sh.Store.Level, InScript: true}
	s.overlay.Streams = &streamRecorder{s, s.overlay.Streams}
	if sh.Documents.Seals() > 0 { // a later seal makes the commit fail
		s.overlay.Seals = lockedSeals{s}
	}
	s.events = sh.Documents.KeyEvents()
	s.holding = true
	format.start(s, &rowbuf.Guarded{Lock: s.lock, Unlock: s.unlock})
	s.holding = false
	s.hash = sh.Keyspace.Rows.Hash
	h.open.Store(s)
	return s
}

// BeginTransaction starts a speculation whose writes are replicated as rows. The caller closes it once its commit has been applied or given
// up.
func (h *Host) BeginTransaction(now proto.Stamp) *Transaction {
	t := &Transaction{budget: kv.Budget{Command: limits.CommandWorkMax}, sweeper: kv.IdleSweeper()}
	h.begin(now, t)
	return t
}

// Invalidate marks the speculation stale if a log entry's effects, fx, change anything that it has read. A nil fx means that everything
// changed. The caller holds the engine's lock.
func (h *Host) Invalidate(fx *proto.Effects) {
	s := h.open.Load()
	if s == nil {
		return
	}
	read := func(name string) bool { _, ok := s.keys[name]; return ok }
	s.stale.Store(s.stale.Load() || fx == nil || fx.Flushed != 0 || s.streamState.outdated() ||
		slices.ContainsFunc(fx.Keys, read) || slices.ContainsFunc(fx.Appended, read))
}

// AwaitEarlier waits for the open transaction if it began before key time at, and reports whether it did.
func (h *Host) AwaitEarlier(at int64) bool {
	s := h.open.Load()
	if s == nil || !s.format.backdated() || at <= s.overlay.Now {
		return false
	}
	<-s.closed
	return true
}
