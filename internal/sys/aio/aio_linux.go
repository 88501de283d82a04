//go:build linux && (amd64 || arm64) && !portable

package aio

import (
	"errors"
	"io"
	"os"
	"runtime"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Interfaces of the kernel, as linux/aio_abi.h has them on little-endian machines of 64 bits.
const (
	cmdPwrite   = 1 // IOCB_CMD_PWRITE
	flagEventfd = 1 // IOCB_FLAG_RESFD
)

type iocb struct {
	_       uint64 // data
	_       uint64 // key and rw_flags
	opcode  uint16
	_       int16 // priority
	fd      uint32
	buf     uint64
	length  uint64
	offset  int64
	_       uint64
	flags   uint32
	eventfd uint32
}

type event struct {
	_      [2]uint64 // data and the address of the iocb
	result int64
	_      int64
}

// slot carries one write at a time. It is used again and never given back to the kernel: a process has as many as it
// ever had writes under way at once.
type slot struct {
	context uintptr
	event   *os.File
	fd      uint32 // of event
	cb      iocb
	cbs     [1]*iocb
	done    event
	pin     runtime.Pinner
}

var (
	mu    sync.Mutex
	slots []*slot
	// refused is set once the kernel refused to set a slot up: a sandbox, or its limit of requests for all processes.
	refused bool
)

func take() *slot {
	mu.Lock()
	defer mu.Unlock()
	if n := len(slots); n > 0 {
		s := slots[n-1]
		slots = slots[:n-1]
		return s
	}
	if refused {
		return nil
	}
	s, err := newSlot()
	refused = err != nil
	return s
}

func (s *slot) release() {
	mu.Lock()
	slots = append(slots, s)
	mu.Unlock()
}

func newSlot() (*slot, error) {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	s := &slot{event: os.NewFile(uintptr(fd), "eventfd"), fd: uint32(fd)}
	if _, _, errno := syscall.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&s.context)), 0); errno != 0 {
		_ = s.event.Close()
		return nil, errno
	}
	return s, nil
}

// WriteAt writes all of b to the file at the offset, as pwrite(2) does: on a file opened with O_DIRECT, buffer, length
// and offset are aligned, and with O_DSYNC what was written is durable when it returns nil. The file stays open
// meanwhile. Where the kernel does not take such writes, it is pwrite. Safe for concurrent use on different ranges.
func WriteAt(f *os.File, b []byte, off int64) (int, error) {
	s := take()
	if s == nil {
		return f.WriteAt(b, off)
	}
	defer s.release()
	done := 0
	for done < len(b) {
		n, err := s.write(f, b[done:], off+int64(done))
		if errors.Is(err, errNotTaken) {
			n, err = f.WriteAt(b[done:], off+int64(done))
		}
		done += n
		switch {
		case err != nil:
			return done, err
		case n == 0:
			return done, &os.PathError{Op: "write", Path: f.Name(), Err: io.ErrUnexpectedEOF}
		}
	}
	return done, nil
}

// errNotTaken reports that the kernel did not take a write, and that nothing was written.
var errNotTaken = errors.New("aio: write not taken")

// write makes one attempt, which may write less than b.
func (s *slot) write(f *os.File, b []byte, off int64) (int, error) {
	// The kernel knows where b is, the collector does not know that it does.
	s.pin.Pin(unsafe.SliceData(b))
	defer s.pin.Unpin()
	s.cb = iocb{opcode: cmdPwrite, fd: uint32(f.Fd()), buf: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))),
		length: uint64(len(b)), offset: off, flags: flagEventfd, eventfd: s.fd}
	s.cbs[0] = &s.cb
	n, _, errno := syscall.Syscall(unix.SYS_IO_SUBMIT, s.context, 1, uintptr(unsafe.Pointer(&s.cbs)))
	if errno != 0 || n != 1 {
		return 0, errNotTaken
	}
	// From here on the kernel reads b: whatever fails below, its end has to be waited for.
	var count [8]byte
	_, waitErr := s.event.Read(count[:])
	for {
		n, _, errno = syscall.Syscall6(unix.SYS_IO_GETEVENTS, s.context, 1, 1, uintptr(unsafe.Pointer(&s.done)), 0, 0)
		if errno != unix.EINTR {
			break
		}
	}
	runtime.KeepAlive(f)
	switch {
	case errno != 0:
		return 0, &os.PathError{Op: "io_getevents", Path: f.Name(), Err: errno}
	case n != 1:
		return 0, &os.PathError{Op: "io_getevents", Path: f.Name(), Err: io.ErrUnexpectedEOF}
	case s.done.result < 0:
		return 0, &os.PathError{Op: "write", Path: f.Name(), Err: syscall.Errno(-s.done.result)}
	case waitErr != nil:
		return 0, &os.PathError{Op: "wait for a write", Path: f.Name(), Err: waitErr}
	}
	return int(s.done.result), nil
}
