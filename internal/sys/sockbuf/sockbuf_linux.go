//go:build !portable

package sockbuf

import (
	"net"

	"golang.org/x/sys/unix"
)

// Bound makes writes wait while the socket has UnsentMax unsent bytes, if the kernel supports that.
func Bound(c net.Conn) {
	control(c, func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, UnsentMax) })
}

// Unsent returns the bytes that the socket has yet to send, or 0 if it is closed.
func Unsent(c net.Conn) int64 {
	var n uint32
	control(c, func(fd uintptr) { n, _ = unix.IoctlGetUint32(int(fd), unix.SIOCOUTQNSD) })
	return int64(n)
}

func control(c net.Conn, f func(fd uintptr)) {
	if tcp := tcpOf(c); tcp != nil {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(f)
		}
	}
}
