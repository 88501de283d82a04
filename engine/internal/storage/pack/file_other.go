//go:build !linux || portable

package pack

import "github.com/cockroachdb/pebble/v2/vfs"

func openPast(f vfs.File) vfs.File { return throughCache(f) }

func writePast(f vfs.File, b []byte) (int, error) { return f.Write(b) }

// forget does nothing: this platform cannot evict a range from the page cache.
func forget(vfs.File, int64, int64) {}
