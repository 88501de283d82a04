// Package diskspace reports the size and the free space of a file system.
package diskspace

import (
	"io/fs"

	"golang.org/x/sys/unix"
)

// Usage is a file system's space in bytes, as df counts it. Available leaves out what is reserved for root.
type Usage struct{ Total, Used, Available int64 }

// Of returns the usage of the file system that holds dir.
func Of(dir string) (Usage, error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return Usage{}, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return usage(&s), nil
}

func usage(s *unix.Statfs_t) Usage {
	unit := blockSize(s)
	return Usage{Total: int64(s.Blocks) * unit, Used: int64(s.Blocks-min(s.Bfree, s.Blocks)) * unit, Available: int64(s.Bavail) * unit}
}
