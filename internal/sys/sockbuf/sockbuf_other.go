//go:build !linux || portable

package sockbuf

import "net"

// Bound does nothing here.
func Bound(net.Conn) {}

// Unsent returns 0 here.
func Unsent(net.Conn) int64 { return 0 }
