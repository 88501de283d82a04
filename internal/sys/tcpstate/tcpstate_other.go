//go:build !linux || portable

package tcpstate

import "golang.org/x/sys/unix"

// CountsArrivals says whether the kernel tells how much input has arrived, read or not.
const CountsArrivals = false

// Of can tell a reset, after which a socket has no peer, and a close that no unread input precedes.
func Of(fd int) State {
	if _, err := unix.Getpeername(fd); err != nil {
		return State{Closed: true, Reset: true}
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return State{Closed: err == nil && n == 0, Delivered: true}
}
