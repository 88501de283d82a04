package held

import (
	"net"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/sys/sockbuf"
	"tercet.dev/tercet/internal/sys/tcpstate"
)

// keepAlive closes the idle connections of a dead host after 10 s. hostSilenceMax is longer, so that a job that returns from one of its
// connections does not go to the next.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 3 * time.Second, Interval: time.Second, Count: 7}

const hostSilenceMax = 11 * time.Second

type socket struct {
	raw syscall.RawConn
	// ask sets last. It is allocated once.
	ask  func(fd uintptr)
	last tcpstate.State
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
		s.ask = func(fd uintptr) { s.last = tcpstate.Of(int(fd)) }
	}
}

func (s *socket) state() tcpstate.State {
	switch {
	case s.raw == nil:
		return tcpstate.Untold
	case s.raw.Control(s.ask) != nil: // this node has closed it
		return tcpstate.State{Closed: true, Reset: true}
	}
	// The kernel counts from the last acknowledgement, which includes the time in which none was due.
	switch {
	case s.last.Silence == 0:
		s.owedSince = time.Time{}
	case s.owedSince.IsZero():
		s.owedSince, s.last.Silence = time.Now(), 0
	default:
		s.last.Silence = min(s.last.Silence, time.Since(s.owedSince))
	}
	return s.last
}
