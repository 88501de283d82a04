package held

import (
	"net"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/sys/sockbuf"
)

// keepAlive closes the idle connections of a dead host after 10 s. hostSilenceMax is longer, so that a job that returns from one of its
// connections does not go to the next.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 3 * time.Second, Interval: time.Second, Count: 7}

const hostSilenceMax = 11 * time.Second

// tcpState is what the kernel knows of a connection, and its reader may not have seen yet.
type tcpState struct {
	// received counts the bytes that have arrived, read or not. It is 0 where the kernel does not tell.
	received uint64
	// closed is set once the client has closed or reset the connection.
	closed, reset bool
	// delivered is set if the client's host has acknowledged all that was written, and has not reset the connection.
	delivered bool
	// unsent is set while the kernel has output that it has yet to send.
	unsent bool
	// resetAfterAck is set if the host has reset it after acknowledging the output, except perhaps the last byte. That byte is sent
	// separately to prompt the acknowledgement.
	resetAfterAck bool
	// silence is how long the host has owed an acknowledgement. The host of a slow reader owes none: it answers with a closed window.
	silence time.Duration
}

// untold stands in for the state of a connection that is not TCP. Only the results of its reads and writes count then.
var untold = tcpState{delivered: true}

type socket struct {
	raw syscall.RawConn
	// ask sets last. It is allocated once.
	ask  func(fd uintptr)
	last tcpState
	// owedSince is when the host was first seen to owe an acknowledgement, or zero.
	owedSince time.Time
}

func (s *socket) open(nc net.Conn) {
	nc = sockbuf.Unwrap(nc)
	if tcp, ok := nc.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(keepAlive) // the server's slower probes remain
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
	// The kernel counts from the last acknowledgement, which includes the time in which none was due.
	switch {
	case s.last.silence == 0:
		s.owedSince = time.Time{}
	case s.owedSince.IsZero():
		s.owedSince, s.last.silence = time.Now(), 0
	default:
		s.last.silence = min(s.last.silence, time.Since(s.owedSince))
	}
	return s.last
}
