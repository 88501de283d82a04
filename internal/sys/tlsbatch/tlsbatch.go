// Package tlsbatch controls when the records of a TLS connection reach its socket.
//
// crypto/tls makes one blocking system call for each record, of at most 16 KiB. A Socket lies below it and collects the
// records instead, so that a Writer can send several in one call, or send one without waiting:
//
//	Writer → tls.Conn → Socket → TCP
package tlsbatch

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
)

// recordBytes is the most plain text in one record.
const recordBytes = 16 << 10

var errBacklog = errors.New("too many unsent TLS records")

// buffers holds the memory for records, so that an idle connection has none.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// A Socket is the connection to give to tls.Client or tls.Server. It passes writes on until a Writer is first used.
// From then on, only that Writer and Close send them.
type Socket struct {
	net.Conn
	in io.Reader
	// chunk is the most plain text that a Writer encrypts before it sends the records.
	chunk int
	// raw is nil unless the connection is a socket of the operating system.
	raw syscall.RawConn
	// try writes pending once and sets tried. It is allocated once.
	try   func(fd uintptr)
	tried int

	mu       sync.Mutex
	collects bool
	// pending is nil or holds unsent records. sending is set while flush writes earlier ones.
	pending *[]byte
	sending bool
}

// Wrap returns a Socket that reads and writes about batchBytes in one system call. With 0 that is one record, and takes the
// least memory.
func Wrap(nc net.Conn, batchBytes int) *Socket {
	s := &Socket{Conn: nc, in: nc, chunk: max(batchBytes, recordBytes)}
	if batchBytes > 0 {
		s.in = bufio.NewReaderSize(nc, batchBytes)
	}
	if c, ok := nc.(syscall.Conn); ok {
		s.raw, _ = c.SyscallConn() // it fails only for a nil connection
		s.try = func(fd uintptr) { s.tried, _ = syscall.Write(int(fd), *s.pending) }
	}
	return s
}

// NetConn returns the wrapped connection, as tls.Conn does.
func (s *Socket) NetConn() net.Conn { return s.Conn }

func (s *Socket) Read(p []byte) (int, error) { return s.in.Read(p) }

func (s *Socket) Write(record []byte) (int, error) {
	s.mu.Lock()
	if !s.collects {
		s.mu.Unlock()
		return s.Conn.Write(record)
	}
	defer s.mu.Unlock()
	if s.pending == nil {
		s.pending = buffers.Get().(*[]byte)
	}
	if len(*s.pending) > 4*s.chunk { // only a peer that keeps asking for key updates can cause this
		return 0, errBacklog
	}
	*s.pending = append(*s.pending, record...)
	return len(record), nil
}

// Close sends the closing alert if the socket takes it at once.
func (s *Socket) Close() error {
	s.tryFlush()
	return s.Conn.Close()
}

// flush sends the records, and waits for the socket.
func (s *Socket) flush() error {
	s.mu.Lock()
	records := s.pending
	s.pending, s.sending = nil, records != nil
	s.mu.Unlock()
	if records == nil {
		return nil
	}
	_, err := s.Conn.Write(*records)
	recycle(records)
	s.mu.Lock()
	s.sending = err != nil // nothing may follow a partial record
	s.mu.Unlock()
	return err
}

// tryFlush sends what the socket takes at once, and reports whether that was all. It leaves errors to flush.
func (s *Socket) tryFlush() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending == nil || s.sending || s.raw == nil {
		return false
	}
	s.tried = 0
	_ = s.raw.Control(s.try)
	if records := *s.pending; s.tried < len(records) {
		*s.pending = append(records[:0], records[max(s.tried, 0):]...)
		return false
	}
	recycle(s.pending)
	s.pending = nil
	return true
}

func recycle(records *[]byte) {
	*records = (*records)[:0]
	buffers.Put(records)
}

// A Writer writes to a TLS connection over a Socket. It is not safe for concurrent use, and not usable after an error.
type Writer struct {
	conn   *tls.Conn
	socket *Socket
	ready  bool
	// taken is the number of bytes that a failed TryWrite has encrypted, and that Write therefore skips.
	taken int
}

// NewWriter returns nil unless nc is a TLS connection over a Socket.
func NewWriter(nc net.Conn) *Writer {
	if conn, ok := nc.(*tls.Conn); ok {
		if socket, ok := conn.NetConn().(*Socket); ok {
			return &Writer{conn: conn, socket: socket}
		}
	}
	return nil
}

// begin completes the handshake, whose writes must not be collected.
func (w *Writer) begin() error {
	if w.ready {
		return nil
	}
	if err := w.conn.Handshake(); err != nil {
		return err
	}
	w.socket.mu.Lock()
	defer w.socket.mu.Unlock()
	w.socket.collects, w.ready = true, true
	return nil
}

// Write returns when the socket has taken all of p.
func (w *Writer) Write(p []byte) (n int, err error) {
	if err := w.begin(); err != nil {
		return 0, err
	}
	for n < len(p) {
		next := p[n:min(n+w.socket.chunk, len(p))]
		skip := min(w.taken, len(next))
		w.taken -= skip
		if _, err := w.conn.Write(next[skip:]); err != nil {
			return n, err
		}
		if err := w.socket.flush(); err != nil {
			return n, err
		}
		n += len(next)
	}
	return n, nil
}

// TryWrite reports whether the socket took all of p at once. If not, the next bytes written must begin with p, and
// go through Write. The handshake must be complete.
func (w *Writer) TryWrite(p []byte) bool {
	if w.taken > 0 || len(p) > w.socket.chunk || w.begin() != nil {
		return false
	}
	if _, err := w.conn.Write(p); err != nil {
		return false // Write meets the same error
	}
	if w.socket.tryFlush() {
		return true
	}
	w.taken = len(p)
	return false
}

// CloseWrite sends the closing alert, if the socket takes it at once.
func (w *Writer) CloseWrite() error {
	err := w.conn.CloseWrite()
	w.socket.tryFlush()
	return err
}
