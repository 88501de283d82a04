//go:build !portable

package pack

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// openPast switches a file to direct I/O. The page cache would not help: payloads are read either at once, from the engine's own cache, or
// much later. Where direct I/O is unsupported, it uses buffered writes with early writeback.
func openPast(f vfs.File) vfs.File {
	if setDirect(f, unix.O_DIRECT) != nil {
		return throughCache(f)
	}
	return f
}

// writePast writes to a file opened by openPast, bypassing the page cache where possible.
func writePast(f vfs.File, b []byte) (int, error) {
	n, err := f.Write(b)
	if n == 0 && errors.Is(err, unix.EINVAL) && setDirect(f, 0) == nil {
		// Some file systems accept O_DIRECT but fail the write. Retry without it.
		return f.Write(b)
	}
	return n, err
}

// forget evicts a written range of a file from the page cache.
func forget(f vfs.File, off, n int64) {
	if fd := f.Fd(); fd != vfs.InvalidFd {
		from := off &^ (packBlock - 1)
		_ = unix.Fadvise(int(fd), from, int64(alignUp(int(off+n-from))), unix.FADV_DONTNEED) // only a hint, so errors are harmless
	}
}

func setDirect(f vfs.File, flag int) error {
	fd := f.Fd()
	if fd == vfs.InvalidFd {
		return errors.ErrUnsupported
	}
	flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
	if err == nil {
		_, err = unix.FcntlInt(fd, unix.F_SETFL, flags&^unix.O_DIRECT|flag)
	}
	return err
}
