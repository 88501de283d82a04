//go:build linux && portable

package disk

import (
	"os"

	"golang.org/x/sys/unix"
)

// reserve stands in for macOS's F_PREALLOCATE, which also leaves the length alone.
func reserve(f *os.File, n int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, n)
}
