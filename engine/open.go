package engine

import (
	"cmp"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/headroom"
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
	// CheckpointLogBytes and CheckpointDirtyBytes are the thresholds of NeedsCheckpoint (default 128 MiB and 32 MiB). For changes of
	// Valkey keys, the latter's default grows with CacheBytes from 16 to 64 MiB.
	CheckpointLogBytes, CheckpointDirtyBytes int64
	Logger                                   hclog.Logger
	// OnFatal, if set, is called with the first fatal error, such as corruption or a failed background write. From then on Apply,
	// Checkpoint and Load return that error. It must not call back into the Engine. If Pebble cannot write or switch its manifest, the process
	// exits with code 1 after the call.
	OnFatal func(error)
	// Spawn runs a function concurrently; the engine uses it for background file writes. The default runs it synchronously.
	Spawn func(func())

	// Log, if set, lets payloads of at least InLogBytes (default 16 KiB) stay in the WAL. If it is nil, all payloads are copied.
	Log        Log
	InLogBytes int64

	// Peers, which only package raft can set, fetches intact copies of damaged payloads from other nodes. If it is nil, reading a damaged
	// payload stops the engine.
	Peers integrity.Peers

	// Overrides for tests: see the fields of the same names in store.Config.
	residentSlots, scanLimit int
	segmentMessages          int
	pageShift                uint8
	lookAhead                int // overrides limits.KeyLookAheadMax
	entryRowBytes            int // overrides limits.RowBytesPerEntryMax

	indexBytes  int64  // overrides store.Config.IndexBytes, for tests
	bufferBytes int64  // overrides store.Config.BufferBytes, for tests
	packBytes   int64  // the maximum size of a pack; for tests
	fatal       func() // for tests: called instead of exiting or panicking on a fatal Pebble error; must not return
}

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
	o.CacheBytes = cmp.Or(o.CacheBytes, 64<<20)
	due, full := store.WriteBufferBytes(o.CacheBytes)
	return store.Config{Dir: o.Dir, FS: o.FS, Shard: o.Shard, Logger: o.Logger, OnFatal: o.OnFatal, Spawn: o.Spawn, Log: o.Log, Peers: o.Peers,
		CacheBytes: o.CacheBytes, MemTableBytes: cmp.Or(o.MemTableBytes, 32<<20), RecentBytes: cmp.Or(o.RecentBytes, 64<<20),
		CheckpointLogBytes: cmp.Or(o.CheckpointLogBytes, 128<<20), CheckpointDirtyBytes: cmp.Or(o.CheckpointDirtyBytes, 32<<20),
		InLogBytes: cmp.Or(o.InLogBytes, topic.InLogBytes), PackBytes: cmp.Or(o.packBytes, store.PackBytes),
		CheckpointRowBytes: cmp.Or(o.CheckpointDirtyBytes, due), BufferBytes: cmp.Or(o.bufferBytes, full),
		ResidentSlots: cmp.Or(o.residentSlots, store.ResidentSlots(o.CacheBytes)), IndexBytes: cmp.Or(o.indexBytes, max(o.CacheBytes/2, 4<<20)),
		PageShift: cmp.Or(o.pageShift, store.PageShift), SegmentMessages: cmp.Or(o.segmentMessages, 1<<17),
		ScanLimit: cmp.Or(o.scanLimit, limits.ScannedPerCommandMax), LookAhead: cmp.Or(o.lookAhead, limits.KeyLookAheadMax),
		EntryRowBytes: cmp.Or(o.entryRowBytes, limits.RowBytesPerEntryMax), Fatal: o.fatal}
}

// Reopen closes the store and opens the snapshot that Install.Commit has installed. It must not run concurrently with Apply.
func (e *Engine) Reopen() error {
	e.shard.Store.CheckpointMu.Lock()
	defer e.shard.Store.CheckpointMu.Unlock()
	gen, ok, err := store.ReadCurrent(e.shard.Store.Config.FS, e.shard.Store.Config.Dir)
	if err != nil {
		return err
	}
	if !ok {
		return &CorruptError{File: e.shard.Store.Config.FS.PathJoin(e.shard.Store.Config.Dir, store.CurrentFile), Detail: "missing", Remedy: store.RemedyReplace}
	}
	e.shard.Store.DBMu.Lock()
	defer e.shard.Store.DBMu.Unlock()
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	e.speculations.Invalidate(nil)
	if e.shard.Store.DB != nil {
		if err := checkpoint.CloseStore(e.shard.Keyspace); err != nil {
			e.shard.Store.Config.Logger.Warn("closing the replaced state", "error", err)
		}
		e.shard.Store.DB = nil
	}
	if err := checkpoint.OpenGeneration(e.shard, gen); err != nil {
		e.shard.Store.Fail(err)
		return err
	}
	e.shard.Store.Installed = nil
	return e.shard.Store.RemoveLeftovers(gen, false)
}

// Open opens the engine's store in Options.Dir, creating it on first start, and loads its checkpoint.
func Open(o Options) (*Engine, error) {
	e := &Engine{shard: shard.New(o.config())}
	e.shard.Keyspace.Streams, e.speculations.Sh = (*keys.Mirror)(e.shard), e.shard
	e.scrub.Shard = e.shard
	if err := checkpoint.OpenStore(e.shard); err != nil {
		return nil, err
	}
	paged := e.shard.Store.PagedCache(func() int { return e.shard.Groups.Pager.Slots() })
	caches, pages := e.shard.Keyspace.Cache(), headroom.Background(paged)
	e.removeCache = headroom.AddCache(func(p headroom.Pressure) int64 { return caches(p) + pages(p) })
	return e, nil
}

// Close closes the store without a checkpoint. Entries applied since the last checkpoint must be replayed from the log.
func (e *Engine) Close() error {
	e.removeCache()
	e.shard.Store.CheckpointMu.Lock()
	defer e.shard.Store.CheckpointMu.Unlock()
	e.shard.Store.DBMu.Lock()
	defer e.shard.Store.DBMu.Unlock()
	e.shard.Store.Mu.Lock()
	defer e.shard.Store.Mu.Unlock()
	if e.shard.Store.DB == nil {
		return nil
	}
	err := checkpoint.CloseStore(e.shard.Keyspace)
	e.shard.Store.DB = nil
	e.shard.Store.Failed.CompareAndSwap(nil, &store.Failure{Err: ErrClosed})
	if err != nil {
		return fmt.Errorf("engine: closing the store: %w", err)
	}
	return nil
}
