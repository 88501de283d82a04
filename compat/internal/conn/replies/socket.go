package replies

import (
	"io"
	"net"
	"syscall"

	"tercet.dev/tercet/internal/sys/tlsbatch"
)

// socket is the writing side of a client's connection. Write waits for the client, and tryWrite does not.
type socket struct {
	io.Writer
	// secure is set for TLS, and raw for plain TCP.
	secure *tlsbatch.Writer
	raw    syscall.RawConn
	// try writes buf and sets n. It is allocated once.
	try func(fd uintptr)
	buf []byte
	n   int
}

func (s *socket) open(nc net.Conn) {
	s.Writer, s.secure = nc, tlsbatch.NewWriter(nc)
	if s.secure != nil {
		s.Writer = s.secure
	}
	if tcp, ok := nc.(*net.TCPConn); ok {
		s.raw, _ = tcp.SyscallConn()
		s.try = func(fd uintptr) { s.n, _ = syscall.Write(int(fd), s.buf) }
	}
}

// tryWrite returns the number of bytes written. The rest must go through Write, which also meets any error.
func (s *socket) tryWrite(buf []byte) int {
	switch {
	case s.secure != nil && s.secure.TryWrite(buf):
		return len(buf)
	case s.raw == nil:
		return 0
	}
	s.buf, s.n = buf, 0
	_ = s.raw.Control(s.try)
	s.buf = nil
	return max(s.n, 0)
}
