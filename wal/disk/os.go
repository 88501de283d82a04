//go:build unix

package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/sys/aio"
	"tercet.dev/tercet/internal/sys/diskspace"
)

// OS returns the operating system's file system.
func OS() FS { return osFS{} }

type osFS struct{}

func (osFS) Create(name string, mode Mode) (File, error) {
	return openOS(name, mode, os.O_CREATE|os.O_EXCL)
}

func (osFS) Open(name string, mode Mode) (File, error) { return openOS(name, mode, 0) }

func openOS(name string, mode Mode, flag int) (File, error) {
	switch mode {
	case ReadOnly:
		flag |= os.O_RDONLY
	case Buffered:
		flag |= os.O_RDWR
	case Direct:
		if directFlags == 0 {
			return nil, &fs.PathError{Op: "open direct", Path: name, Err: errors.ErrUnsupported}
		}
		flag |= os.O_RDWR | directFlags
	}
	f, err := os.OpenFile(name, flag, 0o600)
	if err != nil {
		return nil, err
	}
	if mode != ReadOnly && flag&os.O_EXCL == 0 {
		// A crashed process may have left unsynced writes in the kernel's or the drive's cache. Sync them, then drop the cached pages, so
		// that reads return what the disk really holds.
		if err := syncData(f); err != nil {
			_ = f.Close()
			return nil, fmt.Errorf("sync %s on opening: %w", name, err)
		}
		dropCache(f)
	}
	return &osFile{f: f, mode: mode}, nil
}

func (osFS) Rename(from, to string) error { return os.Rename(from, to) }

func (osFS) Remove(name string) error { return os.Remove(name) }

func (osFS) Link(from, to string) error { return os.Link(from, to) }

func (osFS) Links(name string) (int, error) {
	var st unix.Stat_t
	if err := unix.Stat(name, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	return int(st.Nlink), nil
}

func (osFS) List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil // os.ReadDir has sorted them
}

func (o osFS) MkdirAll(dir string) error {
	if st, err := os.Stat(dir); err == nil {
		if !st.IsDir() {
			return &fs.PathError{Op: "mkdir", Path: dir, Err: unix.ENOTDIR}
		}
		return nil
	}
	parent := filepath.Dir(dir)
	if parent != dir {
		if err := o.MkdirAll(parent); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return o.SyncDir(parent)
}

func (osFS) SyncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (osFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%w: %s", ErrLocked, name)
		}
		return nil, &fs.PathError{Op: "flock", Path: name, Err: err}
	}
	return f, nil
}

func (osFS) Free(dir string) (int64, error) {
	usage, err := diskspace.Of(dir)
	return usage.Available, err
}

// probeName is the file that DirectWorks writes. A leftover one is replaced.
const probeName = "direct-probe.tmp"

func (o osFS) DirectWorks(dir string) bool {
	name := filepath.Join(dir, probeName)
	_ = os.Remove(name)
	f, err := o.Create(name, Direct)
	if err != nil {
		return false
	}
	defer func() { _ = os.Remove(name) }()
	defer func() { _ = f.Close() }()
	b := Aligned(2 * BlockSize)
	b[0], b[BlockSize] = 0xa5, 0x5a
	if _, err := f.WriteAt(b, 0); err != nil {
		return false
	}
	got := Aligned(BlockSize)
	if _, err := f.ReadAt(got, BlockSize); err != nil {
		return false
	}
	return got[0] == 0x5a
}

type osFile struct {
	f    *os.File
	mode Mode
}

// bounce pools aligned buffers for unaligned reads of Direct files.
var bounce = sync.Pool{New: func() any {
	b := Aligned(bounceBytes)
	return &b
}}

const bounceBytes = 64 << 10

func (f *osFile) ReadAt(p []byte, off int64) (int, error) {
	if f.mode != Direct || IsAligned(p, off) {
		return f.f.ReadAt(p, off)
	}
	bp := bounce.Get().(*[]byte)
	defer bounce.Put(bp)
	buf := *bp
	done := 0
	for done < len(p) {
		at := off + int64(done)
		start := AlignDown(at)
		n := min(int64(len(buf)), AlignUp(off+int64(len(p)))-start)
		got, err := f.f.ReadAt(buf[:n], start)
		if skip := int(at - start); got > skip {
			done += copy(p[done:], buf[skip:got])
		}
		if done == len(p) {
			return done, nil
		}
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// asyncBytes is the largest direct write that uses asynchronous I/O, which frees the goroutine's processor for other work. That helps at
// low load, when batches are small. Large batches mean that all processors are busy, and the network poller would then report the
// completion about a millisecond later than a blocking write returns.
const asyncBytes = 16 << 10

func (f *osFile) WriteAt(p []byte, off int64) (int, error) {
	if f.mode == Direct && !IsAligned(p, off) {
		return 0, &fs.PathError{Op: "write direct", Path: f.f.Name(), Err: unix.EINVAL}
	}
	if f.mode == Direct && len(p) <= asyncBytes {
		return aio.WriteAt(f.f, p, off)
	}
	return f.f.WriteAt(p, off)
}

func (f *osFile) Sync() error {
	if f.mode == Direct {
		return nil // with O_DSYNC, every completed WriteAt is already durable
	}
	return syncData(f.f)
}

func (f *osFile) Allocate(n int64) error { return allocate(f.f, n) }

func (f *osFile) Size() (int64, error) {
	st, err := f.f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

func (f *osFile) Close() error { return f.f.Close() }
