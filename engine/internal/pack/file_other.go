//go:build !linux

package pack

import "github.com/cockroachdb/pebble/v2/vfs"

func openPast(f vfs.File) vfs.File { return throughCache(f) }

func writePast(f vfs.File, b []byte) (int, error) { return f.Write(b) }

// forget would drop what the system has in memory of a part of a file; here it has no means to.
func forget(vfs.File, int64, int64) {}
