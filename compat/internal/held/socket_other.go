//go:build !linux || portable

package held

import "golang.org/x/sys/unix"

// CountsArrivals says whether the kernel tells how much input has arrived, read or not.
const CountsArrivals = false

// stateOf can tell a reset, after which a socket has no peer, and a close that no unread input precedes.
func stateOf(fd int) tcpState {
	if _, err := unix.Getpeername(fd); err != nil {
		return tcpState{closed: true, reset: true}
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return tcpState{closed: err == nil && n == 0, delivered: true}
}
