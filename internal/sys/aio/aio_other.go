//go:build !linux || (!amd64 && !arm64) || portable

package aio

import "os"

// WriteAt is f.WriteAt where the system has nothing better.
func WriteAt(f *os.File, b []byte, off int64) (int, error) { return f.WriteAt(b, off) }
