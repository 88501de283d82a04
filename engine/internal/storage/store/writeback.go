package store

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// flushedWritebackBytes is the distance between two early writebacks of a file where each is a full flush.
const flushedWritebackBytes = 16 << 20

// writebackFS spaces out early writeback. Tables and packs call SyncTo as they grow, only to keep their final sync short. On macOS, and on
// most Linux file systems other than ext4, Pebble implements that as a full flush, behind which the log's syncs wait.
type writebackFS struct {
	vfs.FS
	// flushes is set once a SyncTo has turned out to be a full flush.
	flushes atomic.Bool
	// writes counts the completed writes.
	writes *atomic.Uint64
}

// Create implements vfs.FS.
func (fs *writebackFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	return &writebackFile{File: f, fs: fs}, nil
}

type writebackFile struct {
	vfs.File
	fs      *writebackFS
	flushed int64
}

// Write implements vfs.File.
func (f *writebackFile) Write(p []byte) (int, error) {
	defer f.fs.writes.Add(1)
	return f.File.Write(p)
}

// SyncTo implements vfs.File. A result of false promises no durability.
func (f *writebackFile) SyncTo(length int64) (full bool, err error) {
	if f.fs.flushes.Load() && length-f.flushed < flushedWritebackBytes {
		return false, nil
	}
	full, err = f.File.SyncTo(length)
	if full {
		f.flushed = length
		f.fs.flushes.Store(true)
	}
	return full, err
}
