package engine

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/limits"
)

// Options configures an Engine.
type Options struct {
	// Dir is the directory that holds the store's generation directories.
	Dir string
	// FS is the file system; nil is the operating system's.
	FS vfs.FS
	// Shard is this state machine's shard number.
	Shard uint16
	// CacheBytes is the size of Pebble's block cache (default 64 MiB). MemTableBytes is the size of one memtable (32 MiB; up to four
	// exist while a flush lags). RecentBytes limits the cache of recent entries, from which new messages are delivered without a disk
	// read (64 MiB; negative disables it).
	CacheBytes, MemTableBytes, RecentBytes int64
	// CheckpointLogBytes and CheckpointDirtyBytes are the thresholds of NeedsCheckpoint (default 128 MiB and 32 MiB).
	CheckpointLogBytes, CheckpointDirtyBytes int64
	Logger                                   hclog.Logger
	// OnFatal, if set, is called with the first fatal error, such as corruption or a failed background write. From then on Apply,
	// Checkpoint and Load return that error. It must not call back into the Engine.
	OnFatal func(error)
	// Spawn runs a function concurrently; the engine uses it for background file writes. The default runs it synchronously.
	Spawn func(func())

	// Log, if set, lets payloads of at least InLogBytes (default 16 KiB) stay in the WAL. If it is nil, all payloads are copied.
	Log        Log
	InLogBytes int64

	// For tests: see the store's Config.
	residentSlots, scanLimit int
	pageShift                uint8
	lookAhead                int // limits.KeyLookAheadMax, for tests
	entryRowBytes            int // limits.RowBytesPerEntryMax, for tests

	bufferBytes int64  // replaces the constant; for tests
	packBytes   int64  // the maximum size of a pack; for tests
	fatal       func() // for tests: called instead of panicking on a fatal Pebble error; must not return
}

// config fills in the defaults.
func (o Options) config() store.Config {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Spawn == nil {
		o.Spawn = func(f func()) { f() }
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	return store.Config{Dir: o.Dir, FS: o.FS, Shard: o.Shard, Logger: o.Logger, OnFatal: o.OnFatal, Spawn: o.Spawn, Log: o.Log,
		CacheBytes: cmp.Or(o.CacheBytes, 64<<20), MemTableBytes: cmp.Or(o.MemTableBytes, 32<<20), RecentBytes: cmp.Or(o.RecentBytes, 64<<20),
		CheckpointLogBytes: cmp.Or(o.CheckpointLogBytes, 128<<20), CheckpointDirtyBytes: cmp.Or(o.CheckpointDirtyBytes, 32<<20),
		InLogBytes: cmp.Or(o.InLogBytes, topic.InLogBytes), PackBytes: cmp.Or(o.packBytes, store.PackBytes), BufferBytes: cmp.Or(o.bufferBytes, store.BufferBytes),
		ResidentSlots: cmp.Or(o.residentSlots, store.ResidentSlots), PageShift: cmp.Or(o.pageShift, store.PageShift),
		ScanLimit: cmp.Or(o.scanLimit, limits.ScannedPerCommandMax), LookAhead: cmp.Or(o.lookAhead, limits.KeyLookAheadMax),
		EntryRowBytes: cmp.Or(o.entryRowBytes, limits.RowBytesPerEntryMax), Fatal: o.fatal}
}

// Engine is the state machine of one shard: see DESIGN.md beside this file.
type Engine struct {
	shard        *shard.Shard
	speculations speculationHost
}

// speculationHost starts speculations on a shard, and tells the open one what later entries change.
type speculationHost struct {
	sh   *shard.Shard
	open atomic.Pointer[Speculation]
}

// awaitEarlier waits for the open transaction if it began before cluster time at, and reports whether it did.
func (h *speculationHost) awaitEarlier(at int64) bool {
	s := h.open.Load()
	if s == nil || s.txn == nil || at <= s.now.Cluster {
		return false
	}
	<-s.closed
	return true
}

// Applied returns the index and term of the last applied entry.
func (e *Engine) Applied() (index, term uint64) {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return e.shard.Index, e.shard.Term
}

// Stamp returns the clocks as of the last applied entry, virtual advances included.
func (e *Engine) Stamp() Stamp {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return e.shard.Stamp
}

// InSync returns the in-sync set.
func (e *Engine) InSync() InSync {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return InSync{Epoch: e.shard.InSync.Epoch, Nodes: slices.Clone(e.shard.InSync.Nodes)}
}

// ClusterID returns the cluster id, empty before Init.
func (e *Engine) ClusterID() string {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return e.shard.ClusterID
}

// Secret returns the cluster secret, nil before Init. It does not wait for Apply, and the caller must not change the slice.
func (e *Engine) Secret() []byte {
	if seen := e.shard.SecretSeen.Load(); seen != nil {
		return *seen
	}
	return nil
}

// Members returns the membership of the last applied configuration.
func (e *Engine) Members() []Member {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return slices.Clone(e.shard.Members)
}

// Configuration returns the last applied configuration as it was encoded, and its index.
func (e *Engine) Configuration() (encoded []byte, index uint64) {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return slices.Clone(e.shard.Configuration), e.shard.ConfigurationIndex
}

// Intake reports whether a client session is open.
func (e *Engine) Intake(id IntakeID) bool {
	e.shard.Mu.RLock()
	defer e.shard.Mu.RUnlock()
	return e.shard.Sessions.ByID[id] != nil
}

// NeedsCheckpoint reports whether enough log or dirty state has accumulated since the last checkpoint. The caller is responsible for
// time-based checkpoints.
func (e *Engine) NeedsCheckpoint() bool {
	return e.shard.LogBytes.Load() >= e.shard.Config.CheckpointLogBytes || e.shard.DirtyBytes.Load()+e.shard.Keyspace.Buffered.Load() >= e.shard.Config.CheckpointDirtyBytes
}

// Metrics returns Pebble's metrics, or nil after Close.
func (e *Engine) Metrics() *pebble.Metrics {
	e.shard.DBMu.RLock()
	defer e.shard.DBMu.RUnlock()
	if e.shard.DB == nil {
		return nil
	}
	return e.shard.DB.Metrics()
}
