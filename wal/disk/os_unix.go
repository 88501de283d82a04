//go:build unix && (!linux || portable)

package disk

import (
	"errors"
	"io/fs"
	"os"
)

// directFlags is zero where direct synchronous writes are not offered.
const directFlags = 0

// syncData makes the file durable. On Darwin that also flushes the drive's cache.
func syncData(f *os.File) error { return f.Sync() }

// dropCache does nothing: there is no portable way to drop a file's cached pages.
func dropCache(*os.File) {}

// allocate is unsupported: there is no portable fallocate.
func allocate(f *os.File, _ int64) error {
	return &fs.PathError{Op: "allocate", Path: f.Name(), Err: errors.ErrUnsupported}
}
