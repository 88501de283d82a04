package speculation

import (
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

// BeginTransaction starts a transaction at now, or at the last entry's time if that is later. The caller closes it once its
// commit has been applied or given up.
func (h *Host) BeginTransaction(now proto.Stamp) *Transaction {
	sh := h.Sh
	s := &Speculation{sh: sh, host: h, closed: make(chan struct{}), streamState: speculatedStreams{names: map[string]bool{}}}
	t := &Transaction{Speculation: s, budget: kv.Budget{Command: limits.CommandWorkMax}, sweeper: kv.IdleSweeper()}
	s.txn, t.budget.Memory = t, (*memoryCheck)(t)
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	s.scratch = h.takeScratch()
	s.keys = s.scratch.keys
	s.now = proto.Stamp{Cluster: max(now.Cluster, sh.Store.Stamp.Cluster), Wall: max(now.Wall, sh.Store.Stamp.Wall)}
	s.overlay = kv.Keyspace{Streams: (*forkStreams)(s), Now: sh.Store.KeyTime(s.now.Cluster), Wall: sh.Store.KeyWall(s.now),
		OnRead: s.read, OnChange: s.changed, Level: sh.Store.Level, InScript: true}
	s.overlay.Streams = &streamRecorder{s, s.overlay.Streams}
	if sh.Documents.Seals() > 0 { // a later seal makes the commit fail
		s.overlay.Seals = lockedSeals{s}
	}
	s.events = sh.Documents.KeyEvents()
	s.holding = true
	t.delta, s.err = kv.NewTransaction(&cachedRows{&rowbuf.Guarded{Lock: s.lock, Unlock: s.unlock}, s}, s.scratch.arena)
	s.holding = false
	t.streamLog, t.results = s.scratch.changes, s.scratch.results
	k := &s.overlay
	k.Rows, k.Version, k.Budget, k.Sweeper, k.Room = t.delta, t.delta.Version, &t.budget, &t.sweeper, limits.TransactionBytesMax
	k.Arena, k.Events, k.EventSink = s.scratch.arena, s.events, (*eventRecorder)(t)
	s.hash = sh.Keyspace.Rows.Hash
	h.open.Store(s)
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
	if s == nil || at <= s.overlay.Now {
		return false
	}
	<-s.closed
	return true
}
