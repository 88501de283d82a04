// Package memfs is the file system in memory on which the tests take the power away from a store.
package memfs

import (
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is Pebble's file system in memory, which can be cloned as a loss of power would leave it. Pebble's own waits for
// itself for ever when it is cloned while a file is linked or locked, as a running store does.
type FS struct {
	*vfs.MemFS
	mu sync.Mutex
}

// New returns an empty file system.
func New() *FS { return &FS{MemFS: vfs.NewCrashableMem()} }

// Lock implements vfs.FS.
func (f *FS) Lock(name string) (io.Closer, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.MemFS.Lock(name)
}

// Link implements vfs.FS.
func (f *FS) Link(oldname, newname string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.MemFS.Link(oldname, newname)
}

// CrashClone returns what a loss of power leaves: what was synced and, as the configuration says, parts of the rest.
func (f *FS) CrashClone(cfg vfs.CrashCloneCfg) *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &FS{MemFS: f.MemFS.CrashClone(cfg)}
}
