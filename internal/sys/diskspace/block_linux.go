package diskspace

import "golang.org/x/sys/unix"

// blockSize returns the unit of the block counts. On Linux, Bsize is only the preferred size of a transfer, so the tag portable keeps this
// file.
func blockSize(s *unix.Statfs_t) int64 {
	return int64(s.Frsize) //nolint:unconvert // the type differs between architectures
}
