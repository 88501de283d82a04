package main

import (
	"os"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"
	raftwal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// logCacheEntries is the number of entries cached for replication and apply. It allows for 64 MiB of full entries, the same as Tercet's
// log.
const logCacheEntries = 256

// openLog opens raft-wal in its recommended configuration: default segments, behind raft's LogCache.
func openLog(dir string, delay time.Duration, stats *syncStats) (*raftwal.WAL, hraft.LogStore, error) {
	wal, err := raftwal.Open(dir, raftwal.WithSegmentFiler(segment.NewFiler(dir, &meteredFS{fs.New(), delay, stats})))
	if err != nil {
		return nil, nil, err
	}
	cached, err := hraft.NewLogCache(logCacheEntries, wal)
	return wal, cached, err
}

type syncStats struct {
	count, nanos, bytes atomic.Int64
}

// meteredFS counts syncs, and optionally delays each one.
type meteredFS struct {
	types.VFS
	delay time.Duration
	stats *syncStats
}

// Create implements types.VFS.
func (m *meteredFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	return m.wrap(m.VFS.Create(dir, name, size))
}

// OpenWriter implements types.VFS.
func (m *meteredFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	return m.wrap(m.VFS.OpenWriter(dir, name))
}

func (m *meteredFS) wrap(f types.WritableFile, err error) (types.WritableFile, error) {
	if err != nil {
		return nil, err
	}
	return &meteredFile{WritableFile: f, fs: m}, nil
}

type meteredFile struct {
	types.WritableFile
	fs *meteredFS
}

// WriteAt implements io.WriterAt.
func (f *meteredFile) WriteAt(p []byte, off int64) (int, error) {
	f.fs.stats.bytes.Add(int64(len(p)))
	return f.WritableFile.WriteAt(p, off)
}

// Sync implements types.WritableFile.
func (f *meteredFile) Sync() error {
	began := time.Now()
	if f.fs.delay > 0 {
		time.Sleep(f.fs.delay)
	}
	err := f.WritableFile.Sync()
	f.fs.stats.nanos.Add(int64(time.Since(began)))
	f.fs.stats.count.Add(1)
	return err
}

// openSnapshots opens the snapshot store that raft needs to truncate its log. The snapshots are empty: the state is in the engine's
// store, and no node in a benchmark lags far enough to need one.
func openSnapshots(dir string) (hraft.SnapshotStore, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return hraft.NewFileSnapshotStore(dir, 1, nil)
}
