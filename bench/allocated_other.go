//go:build !linux

package bench

import "io/fs"

// allocated approximates a file's disk space by its length.
func allocated(info fs.FileInfo) int64 { return info.Size() }
