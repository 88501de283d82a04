package httpconn

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// control calls f with the descriptor of a socket, and reports false if there is none or it is closed.
func control(socket any, f func(fd int)) bool {
	raw, ok := socket.(syscall.Conn)
	if !ok {
		return false
	}
	conn, err := raw.SyscallConn()
	return err == nil && conn.Control(func(fd uintptr) { f(int(fd)) }) == nil
}

// hungUp reports whether the peer has closed the connection. It consumes no data.
func hungUp(c net.Conn) bool {
	_, socket := c.(syscall.Conn)
	gone := false
	open := control(c, func(fd int) {
		var one [1]byte
		n, _, err := unix.Recvfrom(fd, one[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		gone = err == nil && n == 0 || errors.Is(err, unix.ECONNRESET)
	})
	return gone || socket && !open
}
