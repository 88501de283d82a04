package store

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// blobFS delays the errors of writing a blob file, because Pebble 2.1 dereferences a nil pointer if
// the last write or the sync of one fails. The error is returned by every later sync of the directory,
// which ends each flush and compaction. Pebble may skip that sync, so the manifest refuses writes too,
// and never lists the incomplete file.
type blobFS struct {
	vfs.FS
	failure atomic.Pointer[error]
}

// Create implements vfs.FS.
func (b *blobFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := b.FS.Create(name, category)
	switch {
	case err != nil:
		return nil, err
	case strings.HasSuffix(name, ".blob"):
		return blobFile{f, b}, nil
	case strings.HasPrefix(b.PathBase(name), "MANIFEST-"):
		return blobListing{f, b}, nil
	}
	return f, nil
}

// OpenDir implements vfs.FS.
func (b *blobFS) OpenDir(name string) (vfs.File, error) {
	f, err := b.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return blobListing{f, b}, nil
}

// A blobFile records its first error instead of returning it.
type blobFile struct {
	vfs.File
	fs *blobFS
}

func (f blobFile) delay(err error) error {
	if err != nil {
		f.fs.failure.CompareAndSwap(nil, new(err))
	}
	return nil
}

func (f blobFile) Write(p []byte) (int, error) {
	_, err := f.File.Write(p)
	return len(p), f.delay(err)
}

func (f blobFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full, f.delay(err)
}

func (f blobFile) SyncData() error { return f.delay(f.File.SyncData()) }
func (f blobFile) Close() error    { return f.delay(f.File.Close()) }

// A blobListing is a directory or a manifest. It fails once a blob file has.
type blobListing struct {
	vfs.File
	fs *blobFS
}

func (f blobListing) Write(p []byte) (int, error) {
	if err := f.fs.failure.Load(); err != nil {
		return 0, *err
	}
	return f.File.Write(p)
}

func (f blobListing) Sync() error {
	if err := f.fs.failure.Load(); err != nil {
		return *err
	}
	return f.File.Sync()
}
