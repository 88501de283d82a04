//go:build !portable

package diskspace

import (
	"slices"

	"golang.org/x/sys/unix"
)

// Ephemeral reports whether dir is in memory or in a container's writable layer.
func Ephemeral(dir string) (ephemeral, known bool) {
	var s unix.Statfs_t
	err := unix.Statfs(dir, &s)
	return slices.Contains([]uint32{unix.TMPFS_MAGIC, unix.RAMFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}, uint32(s.Type)), err == nil
}
