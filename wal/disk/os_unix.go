//go:build unix && (!linux || portable)

package disk

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// directFlags is zero where direct synchronous writes are not offered.
const directFlags = 0

// syncData makes the file durable. On Darwin that also flushes the drive's cache.
func syncData(f *os.File) error { return f.Sync() }

// dropCache does nothing: there is no portable way to drop a file's cached pages.
func dropCache(*os.File) {}

// allocate reserves the blocks and then sets the length, which alone would leave a sparse file. File systems refuse a reservation with
// various errors, so all but a full disk count as unsupported. The caller then writes zeros, and meets any real fault there.
func allocate(f *os.File, n int64) error {
	switch err := reserve(f, n); {
	case err == nil:
		return f.Truncate(n)
	case errors.Is(err, syscall.ENOSPC):
		return &fs.PathError{Op: "allocate", Path: f.Name(), Err: err}
	}
	return &fs.PathError{Op: "allocate", Path: f.Name(), Err: errors.ErrUnsupported}
}
