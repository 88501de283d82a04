//go:build !linux || portable

package gateway

import (
	"errors"

	"golang.org/x/sys/unix"
)

// closedByPeer reports whether a socket has received a FIN or a reset. It misses a FIN behind unread data such as a TLS alert.
func closedByPeer(fd int) bool {
	var b [1]byte
	n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil && n == 0 || errors.Is(err, unix.ECONNRESET)
}
