// Package sockbuf bounds and measures what waits in the kernel for a client that does not read. It ignores connections other than TCP.
package sockbuf

import "net"

// UnsentMax is about the most unsent bytes in a socket after Bound. Linux would otherwise take 4 MiB. Bytes in flight do not count, so it
// does not limit the window on a long link, as a fixed send buffer would.
const UnsentMax = 128 << 10

// DiscardOnClose makes Close reset the connection. The kernel would otherwise keep the unsent bytes for minutes.
func DiscardOnClose(c net.Conn) {
	if tcp := tcpOf(c); tcp != nil {
		_ = tcp.SetLinger(0) // it fails only if the connection is closed
	}
}

// Unwrap returns the connection below TLS.
func Unwrap(c net.Conn) net.Conn {
	if outer, ok := c.(interface{ NetConn() net.Conn }); ok {
		return Unwrap(outer.NetConn())
	}
	return c
}

func tcpOf(c net.Conn) *net.TCPConn {
	tcp, _ := Unwrap(c).(*net.TCPConn)
	return tcp
}
