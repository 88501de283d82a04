package held

import (
	"crypto/tls"
	"net"
	"syscall"
)

// tcpState is what the kernel knows of a connection, and its reader may not have seen yet.
type tcpState struct {
	// received counts the bytes that have arrived, read or not. It is 0 where the kernel does not tell.
	received uint64
	// closed is set once the client has closed or reset the connection.
	closed, reset bool
	// delivered is set if the client's host has acknowledged all that was written, and has not reset the connection.
	delivered bool
}

// untold stands in for the state of a connection that is not TCP. Only the results of its reads and writes count then.
var untold = tcpState{delivered: true}

type socket struct {
	raw syscall.RawConn
	// ask sets last. It is allocated once.
	ask  func(fd uintptr)
	last tcpState
}

func (s *socket) open(nc net.Conn) {
	if secured, ok := nc.(*tls.Conn); ok {
		nc = secured.NetConn()
	}
	if c, ok := nc.(syscall.Conn); ok {
		s.raw, _ = c.SyscallConn() // it fails only for a nil connection
		s.ask = func(fd uintptr) { s.last = stateOf(int(fd)) }
	}
}

func (s *socket) state() tcpState {
	switch {
	case s.raw == nil:
		return untold
	case s.raw.Control(s.ask) != nil: // this node has closed it
		return tcpState{closed: true, reset: true}
	}
	return s.last
}
