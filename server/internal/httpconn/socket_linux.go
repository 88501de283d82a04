//go:build !portable

package httpconn

import (
	"errors"
	"math"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// refuseHandshakes makes the kernel refuse new connections to the listener but complete the handshakes in progress. It binds
// the socket to an interface that does not exist, so no SYN matches it. It reports false where that is not allowed: before
// Linux 5.7 it needs CAP_NET_RAW.
func refuseHandshakes(l net.Listener) bool {
	var err error
	return control(l, func(fd int) { err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, math.MaxInt32) }) && err == nil
}

// acceptBacklog accepts every connection in the kernel's accept queue and immediately stops listening. Just closing the socket would
// reset those connections, whose clients may have sent a request already.
func acceptBacklog(l net.Listener) (rest []net.Conn, ended bool) {
	var fds []int
	control(l, func(fd int) {
		for {
			n, _, err := unix.Accept4(fd, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
			switch {
			case err == nil:
				fds = append(fds, n)
			case errors.Is(err, unix.EINTR), errors.Is(err, unix.ECONNABORTED):
			default:
				ended = unix.Shutdown(fd, unix.SHUT_RDWR) == nil
				return
			}
		}
	})
	for _, fd := range fds {
		file := os.NewFile(uintptr(fd), "accepted")
		if c, err := net.FileConn(file); err == nil {
			rest = append(rest, c)
		}
		file.Close() // FileConn duplicated the descriptor
	}
	return rest, ended
}

const seesHangUpBehindData = true

// hungUpBehindData reports whether the peer has closed the connection, even if there is unread data.
func hungUpBehindData(c net.Conn) bool {
	_, socket := c.(syscall.Conn)
	gone := false
	open := control(c, func(fd int) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		gone = err == nil && n > 0
	})
	return gone || socket && !open
}
