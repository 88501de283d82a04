//go:build !portable

package gateway

import (
	"errors"

	"golang.org/x/sys/unix"
)

// closedByPeer reports whether a socket has received a FIN or a reset, even behind unread data such as a TLS alert.
func closedByPeer(fd int) bool {
	fds := [1]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
	n, err := unix.Poll(fds[:], 0)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Poll(fds[:], 0)
	}
	return err == nil && n > 0
}
